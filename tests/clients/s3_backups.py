"""Backups to SeaweedFS and back, on loopback. boto3 checks what the bucket holds.

Usage: s3_backups.py FLOTILLA WEED
"""

import json
import os
import select
import signal
import subprocess
import sys
import time

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from harness import Cluster, security, wait_for

FIRST_PORT = 9640
BUCKET = "backups"
SECRET = "the-stores-secret"
# More than one part of an upload.
CONTENT = os.urandom(9 << 20)
# flotilla retries a request to the store for a minute.
OUTAGE_TIMEOUT_S = 240
IS_FULL = os.environ.get("FLOTILLA_FULL_ROUNDS") == "1"


class Store:
    """SeaweedFS with one bucket. flotilla reaches it by TLS."""

    def __init__(self, sandbox, weed):
        folder = sandbox.folder / "store"
        subprocess.run([sandbox.binary, "cert", folder, "store=127.0.0.1"], check=True, capture_output=True)
        identities = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": SECRET}], "actions": actions}
            for name, actions in (("writer", ["Admin"]), ("reader", ["Read", "List"]))
        ]
        (folder / "s3.json").write_text(json.dumps({"identities": identities}))
        listeners = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        flags = {name: FIRST_PORT + 4 + index for index, name in enumerate([*listeners, "s3.port.https"])}
        flags |= {
            "dir": folder,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 32,
            "volume.minFreeSpace": "1MiB",
            "filer.localSocket": folder / "filer.sock",
            "s3": "true",
            "s3.ip.bind": "127.0.0.1",
            "s3.port.iceberg": 0,
            "s3.localSocket": folder / "s3.sock",
            "s3.config": folder / "s3.json",
            "s3.cert.file": folder / "store.pem",
            "s3.key.file": folder / "store-key.pem",
        }
        self.process = sandbox.start(weed, "server", *(f"-{name}={value}" for name, value in flags.items()))
        self.variables = {
            "AWS_ENDPOINT_URL": f"https://127.0.0.1:{flags['s3.port.https']}",
            "AWS_CA_BUNDLE": str(folder / "authority.pem"),
            "AWS_ACCESS_KEY_ID": "writer",
            "AWS_SECRET_ACCESS_KEY": SECRET,
        }
        self.s3 = boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{flags['s3.port']}",
            region_name="us-east-1",
            aws_access_key_id="writer",
            aws_secret_access_key=SECRET,
            config=Config(retries={"max_attempts": 0}),
        )
        sandbox.wait_until("the store takes objects", self.try_first_write)

    def try_first_write(self):
        try:
            if not self.s3.list_buckets()["Buckets"]:
                self.s3.create_bucket(Bucket=BUCKET)
            self.put("foreign/notes", b"not a backup")
        except (BotoCoreError, ClientError):
            return False
        return True

    def put(self, key, body):
        self.s3.put_object(Bucket=BUCKET, Key=key, Body=body)

    def get(self, key):
        return self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()

    def objects(self, prefix):
        listed = self.s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix).get("Contents", [])
        return [entry["Key"] for entry in listed if not entry["Key"].endswith("/")]

    def locks(self, prefix):
        return {key: json.loads(self.get(key)) for key in self.objects(prefix) if "/lock-" in key}

    def uploads(self):
        return self.s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads", [])


class Operator:
    """Runs commands against a cluster, with the store's variables."""

    def __init__(self, cluster, store):
        self.cluster = cluster
        self.variables = {**store.variables, "FLOTILLA_NODES": cluster.address("http")}
        self.backup_login = {}
        if security.authority():
            self.variables |= {"FLOTILLA_CA_FILE": security.authority(), "FLOTILLA_TOKEN": cluster.admin_token()}
            file = cluster.folder / "backup-token"
            cluster.command("token", "create", "backup", "--role=backup", f"--to={file}")
            self.backup_login = {"FLOTILLA_TOKEN": file.read_text().strip()}

    def start(self, *words, **variables):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        login = self.backup_login if words[0] in ("backup", "restore-point") and words[1] != "schedule" else {}
        environment = self.variables | login | variables
        return self.cluster.start(self.cluster.binary, *words, env=environment, **pipes).popen

    def run(self, *words, code=0, **variables):
        """Returns the output, or the error if one is expected."""
        process = self.start(*words, **variables)
        output, error = process.communicate(timeout=300)
        assert process.returncode == code, f"{words} exited with {process.returncode}: {error}"
        assert SECRET not in error and "X-Amz-Signature" not in error, error
        return error if code else output

    def json(self, *words, **variables):
        return json.loads(self.run(*words, "--output=json", **variables))

    def backups(self, folder):
        return [backup["folder"] for backup in self.json("backup", "list", folder)["backups"]]

    def upload(self, name):
        (self.cluster.folder / "content").write_bytes(CONTENT)
        self.run("file", "put", "content", f"docs/{name}")


def key_of(address):
    return address.removeprefix(f"s3://{BUCKET}/")


def check_refusals(operator, store):
    """Mistakes are named, and change nothing."""
    new = ("backup", "s3://backups/new")
    assert "AWS_ACCESS_KEY_ID" in operator.run(*new, code=2, AWS_ACCESS_KEY_ID="")
    assert "403" in operator.run(*new, code=1, AWS_SECRET_ACCESS_KEY="wrong")
    assert "403" in operator.run(*new, code=1, AWS_ACCESS_KEY_ID="reader")
    operator.run("cert", "other", "other=127.0.0.1")
    assert "AWS_CA_BUNDLE" in operator.run(*new, code=1, AWS_CA_BUNDLE="other/authority.pem")
    assert "--since must name" in operator.run(*new, "--since=local", code=2)
    assert "already exists" in operator.run("backup", "s3://backups/foreign", code=2)
    assert "no backup" in operator.run("restore", "s3://backups/new", code=1)
    assert "NoSuchBucket" in operator.run("backup", "list", "s3://missing", code=1)
    assert store.objects("") == ["foreign/notes"]


def check_deletion(operator, store):
    """`backup delete` spares a base, a backup that is being read, and foreign objects."""
    full, incremental = "s3://backups/chain/full", "s3://backups/chain/next"
    operator.run("backup", full, "--without-files")
    operator.run("backup", incremental, "--since", full, "--without-files")
    assert "builds on it" in operator.run("backup", "delete", full, code=1)
    for other in ("s3://backups/chain", "s3://backups/foreign"):
        assert "no backup" in operator.run("backup", "delete", other, code=3)
    store.put("chain/next/lock-read-1", json.dumps({"ttl_ms": 600_000, "uploads": {}}))
    assert "is reading it" in operator.run("backup", "delete", incremental, code=1)
    store.put("chain/next/lock-read-1", json.dumps({"ttl_ms": 0, "uploads": {}}))
    operator.run("backup", "delete", incremental)
    operator.run("backup", "delete", full)
    assert store.objects("chain/") == []
    assert store.objects("foreign/") == ["foreign/notes"]


def check_retention(operator, store):
    """--keep deletes whole chains, but no backup that is being read and nothing foreign. `check` finds damage."""
    folder = "s3://backups/night ly/é+"
    take = ("backup", folder, "--dated", "--since=last", "--keep=2", "--without-files")
    foreign = f"{key_of(folder)}/2001-01-01T00-00-00Z/notes"
    store.put(foreign, b"mine")
    made = [operator.json(*take)["folder"] for _ in range(3)]
    assert operator.json("backup", "check", made[1])["backups"] == 2
    store.put(f"{key_of(made[0])}/lock-read-1", json.dumps({"ttl_ms": 600_000, "uploads": {}}))
    made.append(operator.json(*take)["folder"])
    assert operator.backups(folder) == [made[0], *made[2:]]
    assert not store.objects(key_of(made[1])) and store.get(foreign) == b"mine"
    assert len(store.locks(key_of(folder))) == 1
    store.put(f"{key_of(made[2])}/part-00001.gz", b"rot")
    assert "part-00001.gz is damaged" in operator.run("backup", "check", made[3], code=1)


def check_restore(old, new, store):
    """An encrypted chain restores with a key that may only read, and so does a copy of its objects."""
    passphrase = {"FLOTILLA_BACKUP_PASSPHRASE": "open sesame"}
    old.upload("first")
    old.run("backup", "s3://backups/week/monday", **passphrase)
    old.run("kv", "put", "greeting", "goodbye")
    old.run("backup", "s3://backups/week/tuesday", "--since=s3://backups/week/monday/", **passphrase)
    assert store.s3.head_object(Bucket=BUCKET, Key="week/monday/chunks-00001")["ETag"].endswith('-2"')
    for key in store.objects("week/"):
        (old.cluster.folder / key).parent.mkdir(parents=True, exist_ok=True)
        (old.cluster.folder / key).write_bytes(stored := store.get(key))
        assert CONTENT[:32] not in stored and "/lock-" not in key
    old.run("backup", "check", "week/tuesday", **passphrase)
    new.run("restore", "s3://backups/week/tuesday", AWS_ACCESS_KEY_ID="reader", **passphrase)
    new.run("file", "get", "docs/first", "restored")
    assert (new.cluster.folder / "restored").read_bytes() == CONTENT
    assert new.run("kv", "get", "greeting").strip() == "goodbye"


def check_interruptions(operator, store):
    """SIGTERM leaves nothing. What SIGKILL leaves is no backup, and goes once its lock has expired."""
    for name in ("second", "third", "fourth"):
        operator.upload(name)
    take = ("backup", "s3://backups/cut", "--dated")

    def interrupt(how):
        process = operator.start(*take, "--rate=4MiB")
        wait_for("an upload is open", lambda: any(lock["uploads"] for lock in store.locks("cut/").values()))
        process.send_signal(how)
        return process.wait()

    assert interrupt(signal.SIGTERM) == 143
    assert not store.objects("cut/") and not store.uploads()
    interrupt(signal.SIGKILL)
    made = operator.json(*take, "--without-files")["folder"]
    assert operator.backups("s3://backups/cut") == [made] and store.uploads()
    [(key, lock)] = store.locks("cut/").items()
    store.put(key, json.dumps(lock | {"ttl_ms": 0}))
    operator.run(*take, "--without-files")
    assert not store.objects(key.rpartition("/")[0]) and not store.uploads()


def check_schedule(old, new):
    """A restored cluster with its predecessor's schedule leaves the predecessor's backups alone."""

    def first_scheduled_backup(operator):
        operator.run("backup", "schedule", "set", "s3://backups/auto", "--every=366d", "--keep=1", "--without-files")
        wait_for("the node has taken a backup", lambda: operator.json("backup", "schedule")["due_in_ms"])
        metrics = operator.cluster.inspect("/metrics").decode()
        assert float(metrics.split("\nflotilla_backup_age_seconds ")[1].split()[0]) >= 0
        return operator.json("status")["backups"]["last_good"]

    made = [first_scheduled_backup(operator) for operator in (old, new)]
    for backup in made:
        assert backup.startswith("s3://backups/auto/") and old.backups(backup.rpartition("/")[0]) == [backup]
        old.run("backup", "check", backup)


def check_points(old, new, store):
    """Encrypted points continue after the store was down. Each one restores.

    With FLOTILLA_FULL_ROUNDS=1, the store hangs instead, for longer than the recorder retries.
    """
    folder, passphrase = "s3://backups/points", {"FLOTILLA_BACKUP_PASSPHRASE": "open sesame"}
    reader = passphrase | {"AWS_ACCESS_KEY_ID": "reader"}

    def points():
        return old.json("restore-point", "list", folder)["points"]

    def next_point():
        since_ms = time.time() * 1000

        def later_points():
            assert recorder.poll() is None, recorder.communicate()
            return [point["taken"] for point in points() if point["taken_ms"] > since_ms]

        return wait_for("a new point", later_points, timeout_s=OUTAGE_TIMEOUT_S, interval_s=0.5)[0]

    def last_error():
        return old.json("restore-point", "schedule")["last_error"]

    early_log = bytearray()

    def is_retrying():
        if select.select([recorder.stderr], [], [], 0)[0]:
            early_log.extend(os.read(recorder.stderr.fileno(), 1 << 16))
        return b"failed and is retried" in early_log

    old.run("kv", "put", "phase", "before")
    recorder = old.start("restore-point", "record", folder, "--every=2s", **passphrase)
    next_point()
    receipt = os.urandom(50_000).hex()
    (old.cluster.folder / "receipt").write_text(receipt)
    old.run("file", "put", "receipt", "docs/receipt")
    before = next_point()

    if IS_FULL:
        store.process.send_signal(signal.SIGSTOP)
        wait_for("the recorder reports the outage", last_error, timeout_s=OUTAGE_TIMEOUT_S, interval_s=1)
    else:
        store.process.stop()
        wait_for("the recorder notices the outage", is_retrying)
    old.run("file", "delete", "docs/receipt")
    old.run("file", "put", "receipt", "docs/later")
    old.run("kv", "put", "phase", "after")
    changed_ms = time.time() * 1000
    if IS_FULL:
        store.process.send_signal(signal.SIGCONT)
    else:
        store.process.restart()
    wait_for("the store takes objects", store.try_first_write)
    after = next_point()
    recorder.send_signal(signal.SIGINT)
    _, log = recorder.communicate(timeout=OUTAGE_TIMEOUT_S)
    log = early_log.decode() + log
    assert recorder.returncode == 130 and SECRET not in log and "X-Amz-Signature" not in log, log

    assert [point["is_full"] for point in points()].count(True) == 1
    for point in points():
        new.run("restore", point["folder"], "--key=phase", "--replace", "--yes", **reader)
        assert new.run("kv", "get", "phase").strip() == ("after" if point["taken_ms"] > changed_ms else "before")
    assert not any(receipt[:32].encode() in store.get(key) for key in store.objects("points/"))
    changes = old.run("inspect-backup", "diff", folder, f"--at={before}", f"--to={after}", "--bucket=docs", **reader)
    assert "create\tbucket docs\tlater" in changes and "delete\tbucket docs\treceipt" in changes, changes
    assert old.run("inspect-backup", "get", folder, f"--at={after}", "--file=docs/later", **reader) == receipt
    old.run("restore", folder, f"--at={before}", "--file=docs/receipt", **passphrase)
    for name in ("receipt", "later"):
        old.run("file", "get", f"docs/{name}", f"fetched-{name}")
        assert (old.cluster.folder / f"fetched-{name}").read_text() == receipt
    assert old.run("kv", "get", "phase").strip() == "after"


def main(binary, weed):
    ports = [{"http": FIRST_PORT + index, "peer": FIRST_PORT + 2 + index} for index in range(2)]
    with Cluster(binary, ports[0], size=1) as first, Cluster(binary, ports[1], size=1) as second:
        environment = first.client_environment()
        os.environ.clear()
        os.environ.update(environment)
        store = Store(first, weed)
        variables = first.folder / "variables"
        variables.write_text("".join(f"{name}={value}\n" for name, value in store.variables.items()))
        for cluster in (first, second):
            login = [] if security.IS_PLAINTEXT_RUN else [f"backup.token_file={cluster.folder}/backup-token"]
            cluster.start_test_nodes([*login, f"backup.environment_file={variables}"])
        old, new = Operator(first, store), Operator(second, store)
        old.run("kv", "put", "greeting", "hello")
        check_refusals(old, store)
        check_retention(old, store)
        check_deletion(old, store)
        check_restore(old, new, store)
        check_points(old, new, store)
        check_interruptions(old, store)
        check_schedule(old, new)
    print("s3-backups: backups and points in SeaweedFS restore, expire and clean up")


if __name__ == "__main__":
    main(*sys.argv[1:])
