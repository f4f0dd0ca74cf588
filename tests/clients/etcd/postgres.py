"""PostgreSQL under Patroni, which must be installed beside the running Python."""

import json
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path

import harness


def fail_over(cluster, store):
    """The replica takes over, with the data, when the primary's machine dies together with a node. Returns the replica."""
    members = [PatroniMember(cluster, name, store) for name in ("one", "two")]
    primary = harness.wait_for("a primary", lambda: next((it for it in members if it.has_role("primary")), None))
    replica = members[1 - members.index(primary)]
    primary.sql("create table kept as select 7 as number")
    harness.wait_for("a replica", lambda: replica.has_role("replica") and replica.sql("table kept") == "7")
    primary.kill()
    cluster.nodes[1].stop()
    harness.wait_for("the failover", lambda: replica.has_role("primary"))
    harness.wait_for("a write", lambda: replica.sql("update kept set number = number + 1 returning *") == "8")
    return replica


class PatroniMember:
    """`store` is the section of Patroni's configuration that names its store."""

    def __init__(self, sandbox, name, store):
        self.name, self.folder = name, sandbox.folder / name
        self.programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self.api, self.port = f"127.0.0.1:{harness.free_port()}", harness.free_port()
        address = f"127.0.0.1:{self.port}"
        postgres = {"listen": address, "connect_address": address, "data_dir": "data", "bin_dir": str(self.programs)}
        postgres["authentication"] = {role: {"username": role} for role in ("superuser", "replication")}
        postgres["pg_hba"] = [f"host {database} all 127.0.0.1/32 trust" for database in ("all", "replication")]
        postgres |= {"pgpass": str(self.folder / "pgpass"), "basebackup": {"checkpoint": "fast"}}
        postgres["parameters"] = {"unix_socket_directories": "", "fsync": "off"}
        bootstrap = {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5}, "initdb": ["no-sync"]}
        config = {"scope": "db", "name": name, "restapi": {"listen": self.api, "connect_address": self.api}}
        config |= {"bootstrap": bootstrap, "postgresql": postgres, "watchdog": {"mode": "off"}, **store}
        self.folder.mkdir()
        (self.folder / "patroni.yaml").write_text(json.dumps(config))
        python, options = sys.executable, {"env": {"PATH": "/usr/bin:/bin"}}
        if os.geteuid() == 0:
            # PostgreSQL refuses root, whose files another user may not be able to read.
            sandbox.folder.chmod(0o755)
            shutil.chown(self.folder, "nobody")
            packages = sandbox.folder / "packages"
            if not packages.exists():
                shutil.copytree(sysconfig.get_path("purelib"), packages)
            python, options["user"], options["env"]["PYTHONPATH"] = "/usr/bin/python3", "nobody", str(packages)
        sandbox.cleanup.callback(self.stop_postgres)
        self.process = sandbox.start(python, "-m", "patroni", "patroni.yaml", cwd=self.folder, **options)

    def has_role(self, role):
        return harness.is_ok(f"http://{self.api}/{role}")

    def sql(self, statement):
        """Empty if it fails."""
        flags = ["-qAt", "--host=127.0.0.1", f"--port={self.port}", "--username=superuser", "--dbname=postgres"]
        return (
            subprocess.run([self.programs / "psql", *flags, "-c", statement], capture_output=True, check=False)
            .stdout.decode()
            .strip()
        )

    def kill(self):
        self.process.stop()
        self.stop_postgres()

    def stop_postgres(self):
        """It leaves Patroni's session, and removes the file when it exits."""
        pid_file = self.folder / "data/postmaster.pid"
        with suppress(FileNotFoundError):
            os.kill(int(pid_file.read_text().split()[0]), signal.SIGQUIT)
        harness.wait_for("PostgreSQL has stopped", lambda: not pid_file.exists())
