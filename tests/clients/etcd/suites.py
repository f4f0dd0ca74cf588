"""Runs the own tests of aetcd and of npm's etcd3: suites.py FLOTILLA WORK_FOLDER [aetcd|etcd3]... [--baseline]

--baseline runs them against a real etcd, with the test of snapshots. No registry has the tests of etcd3, so ETCD3_TESTS
names a checkout of https://github.com/microsoft/etcd3 at ETCD3_COMMIT. Without it, they are skipped.

Both suites manage users without a login, so tokens are off. They run in a network namespace, because they call fixed
ports, and aetcd deletes all keys at 2379.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path

import harness
from harness import security
from servers import PATH, start_etcd, start_flotilla_without_tokens

ETCD3_COMMIT = "e74db2a81c68006feb770c1c21dbed5af46fdf40"
ETCD3_CHECKOUT = os.environ.get("ETCD3_TESTS", "")
UNSHARE = ["unshare", "--map-root-user", "--net"]
AETCD_REQUIREMENTS = Path(__file__).resolve().with_name("requirements-aetcd.txt")


def install_aetcd(work: Path) -> Path:
    """Returns its source package, which has the tests. It needs a newer protobuf than python-etcd3 allows."""
    requirements = AETCD_REQUIREMENTS.read_text()
    release, installed = requirements.split()[0], work / "aetcd-python/requirements.txt"
    source = work / release.replace("==", "-")
    if not installed.exists() or installed.read_text() != requirements:
        subprocess.run([sys.executable, "-m", "venv", work / "aetcd-python"], check=True)
        pip = [work / "aetcd-python/bin/pip", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "install", "--requirement", AETCD_REQUIREMENTS], check=True)
        subprocess.run([*pip, "download", "--no-deps", "--no-binary=aetcd", "--dest", work, release], check=True)
        subprocess.run(["tar", "-xzf", f"{source}.tar.gz", "-C", work], check=True)
        installed.write_text(requirements)
    return source


def install_etcd3(work: Path) -> Path:
    """Returns a compiled copy."""
    copy = work / f"etcd3-{ETCD3_COMMIT[:8]}"
    if not (copy / "installed").exists():
        shutil.copytree(ETCD3_CHECKOUT, copy, ignore=shutil.ignore_patterns(".git", "node_modules"), dirs_exist_ok=True)
        subprocess.run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=copy, check=True)
        subprocess.run(["node_modules/.bin/tsc", "--skipLibCheck"], cwd=copy, check=True)
        (copy / "installed").touch()
    return copy


def start_server(cluster: harness.Cluster, is_baseline: bool, certificates: Path | None = None) -> None:
    if is_baseline:
        start_etcd(cluster, port=cluster.port_of("etcd"), certificates=certificates)
    else:
        start_flotilla_without_tokens(cluster, certificates)


def run_aetcd(binary: Path, work: Path, is_baseline: bool) -> None:
    source = install_aetcd(work)
    with harness.Cluster(binary, {"http": 9810, "peer": 9813, "etcd": 2379}) as cluster:
        start_server(cluster, is_baseline)
        environment = cluster.client_environment() | {"PATH": PATH, "TEST_ETCD_HTTP_URL": cluster.origin("etcd")}
        words = ["--quiet", "--timeout=120", "--tb=short", "-Wignore", "-pno:cacheprovider", "-oaddopts="]
        words += ["tests/integration", *([] if is_baseline else ["-k", "not test_snapshot"])]
        subprocess.run([work / "aetcd-python/bin/pytest", *words], cwd=source, env=environment, check=True)


def run_etcd3(binary: Path, work: Path, is_baseline: bool) -> None:
    if not ETCD3_CHECKOUT:
        print(f"etcd3: skipped; set ETCD3_TESTS to a checkout of https://github.com/microsoft/etcd3 at {ETCD3_COMMIT}")
        return
    source = install_etcd3(work)
    with harness.Cluster(binary, {"http": 9810, "peer": 9813, "etcd": 9816}) as cluster:
        certificates, fixtures = security.certificates(cluster.binary), source / "src/test/certs"
        shutil.copy(certificates / "authority.pem", fixtures / "certs/ca.crt")
        shutil.copy(certificates / "node.pem", fixtures / "certs/etcd0.localhost.crt")
        shutil.copy(certificates / "node-key.pem", fixtures / "private/etcd0.localhost.key")
        start_server(cluster, is_baseline, certificates)
        environment = cluster.client_environment() | {"ETCD_ADDR": cluster.address("etcd")}
        words = ["--reporter=dot", "--timeout=30s"]
        subprocess.run(["node_modules/.bin/mocha", *words], cwd=source, env=environment, check=True)


SUITES = {"aetcd": run_aetcd, "etcd3": run_etcd3}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("suites", nargs="*")
    parser.add_argument("--baseline", action="store_true")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    names, work = arguments.suites or SUITES, arguments.work.resolve()
    if arguments.isolated:
        subprocess.run([harness.installed("ip"), "link", "set", "lo", "up"], check=True)
        for name in names:
            SUITES[name](arguments.binary, work, arguments.baseline)
    elif subprocess.run([*UNSHARE, "true"], check=False).returncode != 0:
        print("aetcd and etcd3: skipped, because this user cannot create namespaces")
    else:
        if "aetcd" in names:
            install_aetcd(work)
        if "etcd3" in names and ETCD3_CHECKOUT:
            install_etcd3(work)
        os.execvp("unshare", [*UNSHARE, sys.executable, *sys.argv, "--isolated"])


if __name__ == "__main__":
    main()
