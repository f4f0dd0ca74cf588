"""Stock S3 clients at their default settings, against three nodes that require tokens.

python s3_clients.py FLOTILLA [--port PORT] [CHECK...]

aws, s3cmd, rclone, restic and node come from PATH, and so does MinIO's mc, whose check runs only if it is named. Clients choose
other body encodings without TLS, so boto3 and restic also go through a tunnel.
"""

from __future__ import annotations

import argparse
import filecmp
import http.client
import io
import json
import os
import subprocess
import sys
import traceback
import urllib.parse
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from unittest import mock

import boto3
import harness
import minio
import urllib3
from botocore.config import Config
from botocore.exceptions import ClientError
from harness import S3Key, retry, security, tls_tunnel

REGION = "us-east-1"
# Only ends a hung test.
TIMEOUT_S = 300
# Above every client's threshold for multipart uploads, except rclone's.
LARGE = os.urandom((17 << 20) + 1)
ODD_NAMES = ["a b+c", "100%25 & more=?#", "grüße/日本語", "~!$'()*,;:@[]{}|^", "deep/er/still"]
WEB = urllib3.PoolManager(retries=False, timeout=TIMEOUT_S)


class Cluster(harness.Cluster):
    """Three nodes, a tree of files to upload, and a key that may write to every bucket."""

    def __init__(self, binary: str, port: int) -> None:
        super().__init__(binary, {"http": port, "peer": port + 10, "s3": port + 20})
        self.tree = self.folder / "tree"

    def set_up(self) -> None:
        # Some clients run in this process.
        environment = self.client_environment()
        os.environ.clear()
        os.environ.update(environment, LANG="C.UTF-8", AWS_DEFAULT_REGION=REGION)
        self.start_test_nodes(["services.s3.lock_folders=backups/restic/locks/"], tokens="required")
        self.endpoint, self.plain_endpoint = self.origin("s3"), f"http://127.0.0.1:{tls_tunnel(self.port_of('s3'))}"
        self.key = self.issue_key("create", "everything", "--role", "write", "--service", "s3")
        for name, data in {"empty": b"", "large": LARGE, "medium": LARGE[:200_000], **{name: name.encode() for name in ODD_NAMES}}.items():
            (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
            (self.tree / name).write_bytes(data)

    def run(self, *command: str, **environment: str) -> str:
        done = subprocess.run(command, cwd=self.folder, env=os.environ | environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout

    def run_with_key(self, *command: str, **environment: str) -> str:
        return self.run(*command, AWS_ACCESS_KEY_ID=self.key.id, AWS_SECRET_ACCESS_KEY=self.key.secret, **environment)

    def issue_key(self, *arguments: str) -> S3Key:
        """Runs `flotilla token create` or `rotate`, and waits until all nodes accept the key."""
        key = self.s3_key(*arguments)
        for address in self.addresses("s3"):
            retry(self.boto(key, f"{security.scheme()}://{address}").list_buckets, Exception)
        return key

    def boto(self, key: S3Key | None = None, url: str | None = None, **config: Any) -> Any:
        key = key or self.key
        session = boto3.Session(key.id, key.secret, region_name=REGION)
        return session.client("s3", endpoint_url=url or self.endpoint, verify=security.authority(), config=Config(**config))

    def assert_same_tree(self, copy: str) -> None:
        def names(root: Path) -> list[str]:
            return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file())

        assert names(self.folder / copy) == names(self.tree), names(self.folder / copy)
        assert filecmp.cmpfiles(self.tree, self.folder / copy, names(self.tree), shallow=False)[1:] == ([], [])


@contextmanager
def refused(code: str) -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
    else:
        raise AssertionError(f"expected {code}")


def assert_serves(url: str, data: bytes) -> None:
    response = WEB.request("GET", url.strip())
    assert (response.status, response.data) == (200, data), (url, response.data[:1000])


def check_boto3(cluster: Cluster) -> None:
    """Over TLS, boto3 sends unsigned chunks with a checksum in a trailer."""
    plain, secure = cluster.boto(url=cluster.plain_endpoint), cluster.boto(url=cluster.origin("s3", 2))
    plain.create_bucket(Bucket="boto")
    for writer, reader in (plain, secure), (secure, plain):
        for algorithm in "CRC32", "SHA1", "SHA256":
            written = writer.put_object(Bucket="boto", Key="medium", Body=LARGE[:200_000], ChecksumAlgorithm=algorithm)
            read = reader.get_object(Bucket="boto", Key="medium")
            assert read["Body"].read() == LARGE[:200_000] and "ContentEncoding" not in read, read
            assert read[f"Checksum{algorithm}"] == written[f"Checksum{algorithm}"]
    secure.upload_fileobj(io.BytesIO(LARGE), "boto", "large")
    plain.download_fileobj("boto", "large", downloaded := io.BytesIO())
    assert downloaded.getvalue() == LARGE
    names = sorted(f"odd/{name}" for name in [*ODD_NAMES, "../up", "/double", "./", 'back\\slash"<>'])
    for name in names:
        plain.put_object(Bucket="boto", Key=name, Body=name.encode(), Metadata={"note": "two  spaces"})
    assert [item["Key"] for item in plain.list_objects_v2(Bucket="boto", Prefix="odd/")["Contents"]] == names
    with refused("BadDigest"):
        plain.put_object(Bucket="boto", Key="damaged", Body=b"a", ChecksumCRC32="AAAAAA==")


def check_presigned(cluster: Cluster) -> None:
    """boto3 presigns with Signature Version 2 unless it is told otherwise."""
    for bucket, client in ("version-2", cluster.boto(signature_version="s3")), ("version-4", cluster.boto(signature_version="s3v4")):
        client.create_bucket(Bucket=bucket)
        for name in ODD_NAMES:
            target = {"Bucket": bucket, "Key": name}
            url = client.generate_presigned_url("put_object", target)
            assert WEB.request("PUT", url, body=b"data").status == 200, url
            assert WEB.request("PUT", url, headers={"x-amz-copy-source": f"{bucket}/{ODD_NAMES[0]}"}).status == 403
            assert WEB.request("GET", url).status == 403
            assert_serves(client.generate_presigned_url("get_object", target | {"ResponseContentDisposition": 'a; b="c d"'}), b"data")
        url = client.generate_presigned_url("get_object", target, ExpiresIn=1)
        retry(lambda: WEB.request("GET", url).data.index(b"Request has expired"), Exception)
        form = client.generate_presigned_post(bucket, "in/${filename}", Conditions=[["content-length-range", 1, 4]])
        for changes, data, status in ({}, b"form", 204), ({}, b"too long", 400), ({"key": "out"}, b"form", 403):
            response = WEB.request("POST", form["url"], fields=form["fields"] | changes | {"file": ("name", data)})
            assert response.status == status, response.data
        assert client.get_object(Bucket=bucket, Key="in/name")["Body"].read() == b"form"


def check_rights(cluster: Cluster) -> None:
    owner = cluster.boto()
    for bucket in "rights", "rights-2":
        owner.create_bucket(Bucket=bucket)
        owner.put_object(Bucket=bucket, Key="private", Body=b"secret")
    assert WEB.request("GET", f"{cluster.endpoint}/rights/private").status == 403
    reader = cluster.boto(cluster.issue_key("create", "reader", "--role", "read"))
    assert reader.get_object(Bucket="rights", Key="private")["Body"].read() == b"secret"
    tenant = cluster.boto(cluster.issue_key("create", "tenant", "--role", "write", "--service", "s3", "--keys", "files/rights/mine/"))
    tenant.put_object(Bucket="rights", Key="mine/a", Body=b"a")
    assert tenant.list_objects_v2(Bucket="rights", Prefix="mine/")["KeyCount"] == 1
    assert [bucket["Name"] for bucket in tenant.list_buckets()["Buckets"]] == ["rights"]
    for operation, arguments in [
        (reader.put_object, {"Key": "private"}),
        (reader.delete_object, {"Key": "private"}),
        (reader.create_multipart_upload, {"Key": "private"}),
        (tenant.get_object, {"Key": "private"}),
        (tenant.put_object, {"Key": "private"}),
        (tenant.put_object, {"Bucket": "rights-2", "Key": "mine/a"}),
        (tenant.copy_object, {"Key": "mine/b", "CopySource": "rights/private"}),
        (tenant.list_objects_v2, {}),
        (tenant.delete_bucket, {}),
    ]:
        with refused("AccessDenied"):
            operation(**{"Bucket": "rights"} | arguments)
    with refused("SignatureDoesNotMatch"):
        cluster.boto(S3Key(cluster.key.id, "0" * 64)).list_buckets()
    assert "closed to all callers" in cluster.try_command("kv", "scan", "--space", "flotilla-signing").stderr


def check_append(cluster: Cluster) -> None:
    """A key with the role append makes backups, and has no way to remove or replace an object."""
    key = cluster.issue_key("create", "backups", "--role", "append", "--keys", "files/backups")
    client, kept = cluster.boto(key), {"Bucket": "backups", "Key": "kept"}
    client.create_bucket(Bucket="backups")
    upload = kept | {"UploadId": client.create_multipart_upload(**kept)["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": client.upload_part(**upload, PartNumber=1, Body=b"late")["ETag"]}]
    for name in "kept", "kept", "else":
        client.put_object(Bucket="backups", Key=name, Body=name.encode())
    for operation, arguments in [
        (client.put_object, kept | {"Body": b"late"}),
        (client.copy_object, kept | {"CopySource": "backups/else"}),
        (client.copy_object, kept | {"CopySource": "backups/kept", "MetadataDirective": "REPLACE"}),
        (client.complete_multipart_upload, upload | {"MultipartUpload": {"Parts": parts}}),
        (client.upload_part_copy, upload | {"PartNumber": 1, "CopySource": "backups/else"}),
        (client.delete_object, kept),
        (client.delete_object_tagging, kept),
        (client.delete_bucket_cors, {"Bucket": "backups"}),
        (client.delete_bucket, {"Bucket": "backups"}),
    ]:
        with refused("AccessDenied"):
            operation(**arguments)
    assert client.delete_objects(Bucket="backups", Delete={"Objects": [{"Key": "kept"}]})["Errors"][0]["Code"] == "AccessDenied"
    assert WEB.request("PUT", client.generate_presigned_url("put_object", kept), body=b"late").status == 403
    form = client.generate_presigned_post("backups", "kept")
    assert WEB.request("POST", form["url"], fields=form["fields"] | {"file": ("name", b"late")}).status == 403
    assert client.get_object(**kept)["Body"].read() == b"kept"

    environment = {"AWS_ACCESS_KEY_ID": key.id, "AWS_SECRET_ACCESS_KEY": key.secret, "RESTIC_PASSWORD": "test"}
    for command in "init", "backup tree", "backup tree", "check":
        cluster.run("restic", "--repo", f"s3:{cluster.endpoint}/backups/restic", *command.split(), **environment)
    assert client.list_objects_v2(Bucket="backups", Prefix="restic/locks/")["KeyCount"] == 0
    remote = f":s3,provider=Other,env_auth,upload_cutoff=16M,endpoint='{cluster.endpoint}':backups/rclone"
    for _ in range(2):
        cluster.run("rclone", "--retries=1", "copy", "--immutable", "--checksum", "tree", remote, **environment)


def check_rotation(cluster: Cluster) -> None:
    """Both keys work during a rotation. A revocation ends both, and an upload that is under way."""
    old = cluster.boto(cluster.issue_key("create", "rotated", "--role", "write"))
    new = cluster.boto(cluster.issue_key("rotate", "rotated", "--keep", "1h"))
    old.create_bucket(Bucket="rotation")
    url = urllib.parse.urlsplit(new.generate_presigned_url("put_object", {"Bucket": "rotation", "Key": "cut"}))
    with security.connect("127.0.0.1", url.port or 0, TIMEOUT_S) as upload:
        headers = f"host: {url.netloc}\r\nexpect: 100-continue\r\ncontent-length: 9\r\n"
        upload.sendall(f"PUT {url.path}?{url.query} HTTP/1.1\r\n{headers}\r\n".encode())
        assert upload.recv(1024).startswith(b"HTTP/1.1 100")
        upload.sendall(b"half")
        cluster.command("token", "revoke", "rotated")
        response = http.client.HTTPResponse(upload)
        response.begin()
        assert response.status == 403, response.read()
    for client in old, new:
        with refused("InvalidAccessKeyId"):
            client.list_buckets()
    assert cluster.boto().list_objects_v2(Bucket="rotation")["KeyCount"] == 0


def check_clock(cluster: Cluster) -> None:
    """It changes the clock of all of this process's boto3 clients, so it runs alone."""
    client = cluster.boto(retries={"total_max_attempts": 1})
    with mock.patch("botocore.auth.get_current_datetime") as clock:
        clock.return_value = datetime.now(timezone.utc) - timedelta(minutes=10)
        client.list_buckets()
        clock.return_value = datetime.now(timezone.utc) + timedelta(minutes=20)
        with refused("RequestTimeTooSkewed"):
            client.list_buckets()


def check_aws(cluster: Cluster) -> None:
    def aws(*arguments: str, **environment: str) -> str:
        return cluster.run_with_key("aws", "--endpoint-url", cluster.endpoint, "s3", *arguments, **environment)

    aws("mb", "s3://aws")
    aws("sync", "tree", "s3://aws")
    assert aws("sync", "tree", "s3://aws") == ""
    aws("mv", "s3://aws/large", "s3://aws/moved")
    aws("sync", "s3://aws", "aws-copy")
    (cluster.folder / "aws-copy/moved").rename(cluster.folder / "aws-copy/large")
    cluster.assert_same_tree("aws-copy")
    assert_serves(aws("presign", f"s3://aws/{ODD_NAMES[1]}"), ODD_NAMES[1].encode())
    # A part follows an empty file on the same connection, where the client must still find its ETag.
    (cluster.folder / "serial").write_text("[default]\ns3 =\n  max_concurrent_requests = 1\n")
    aws("sync", "tree", "s3://aws/serial", "--exclude=*", "--include=empty", "--include=large", AWS_CONFIG_FILE="serial")
    aws("rb", "--force", "s3://aws")


def check_s3cmd(cluster: Cluster) -> None:
    def s3cmd(*arguments: str) -> str:
        address = cluster.address("s3", 2)
        (cluster.folder / ".s3cfg").write_text(f"[default]\nsignurl_use_https = {bool(security.authority())}\n")
        tls = f"--ca-certs={security.authority()}" if security.authority() else "--no-ssl"
        return cluster.run_with_key("s3cmd", tls, f"--access_key={cluster.key.id}", f"--secret_key={cluster.key.secret}", f"--host={address}", f"--host-bucket={address}", f"--region={REGION}", *arguments)

    s3cmd("mb", "s3://s3cmd")
    s3cmd("sync", "tree/", "s3://s3cmd")
    assert "upload" not in s3cmd("sync", "tree/", "s3://s3cmd")
    s3cmd("--signature-v2", "sync", "s3://s3cmd", "s3cmd-copy/")
    cluster.assert_same_tree("s3cmd-copy")
    assert_serves(s3cmd("signurl", f"s3://s3cmd/{ODD_NAMES[0]}", "+600"), ODD_NAMES[0].encode())
    s3cmd("rb", "--recursive", "--force", "s3://s3cmd")


def check_rclone(cluster: Cluster) -> None:
    def rclone(*arguments: str) -> str:
        remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": cluster.origin("s3", 3), "REGION": REGION}
        remote |= {"ACCESS_KEY_ID": cluster.key.id, "SECRET_ACCESS_KEY": cluster.key.secret}
        return cluster.run("rclone", "--retries=1", *arguments, **{f"RCLONE_CONFIG_S_{name}": value for name, value in remote.items()})

    rclone("sync", "--s3-upload-cutoff=16M", "tree", "s:rclone")
    rclone("check", "tree", "s:rclone")
    rclone("sync", "s:rclone", "rclone-copy")
    cluster.assert_same_tree("rclone-copy")
    rclone("moveto", f"s:rclone/{ODD_NAMES[1]}", "s:rclone/moved")
    assert_serves(rclone("link", "s:rclone/moved"), ODD_NAMES[1].encode())
    rclone("purge", "s:rclone")


def check_restic(cluster: Cluster) -> None:
    """Without TLS, restic signs each chunk of a body."""
    for arguments in "init", "backup tree", "check --read-data", "restore latest --target restic-copy", "forget --prune latest":
        cluster.run_with_key("restic", "--repo", f"s3:{cluster.plain_endpoint}/restic", *arguments.split(), RESTIC_PASSWORD="test")
    cluster.assert_same_tree("restic-copy/tree")


def check_minio_python(cluster: Cluster) -> None:
    client = minio.Minio(cluster.address("s3", 2), access_key=cluster.key.id, secret_key=cluster.key.secret, secure=bool(security.authority()), region=REGION)
    client.make_bucket("minio-python")
    for name in ["large", "empty", *ODD_NAMES]:
        client.fput_object("minio-python", name, str(cluster.tree / name))
        assert_serves(client.presigned_get_object("minio-python", name), (cluster.tree / name).read_bytes())
    for item in client.list_objects("minio-python", recursive=True):
        client.remove_object("minio-python", item.object_name or "")
    client.remove_bucket("minio-python")


def check_lifecycle(cluster: Cluster) -> None:
    s3, bucket = cluster.boto(), {"Bucket": "lifecycle"}
    s3.create_bucket(**bucket)
    for key, tags in ("a/kept", "class=final"), ("a/old", "class=draft"), ("b/kept", "class=draft"):
        s3.put_object(**bucket, Key=key, Body=b"text", Tagging=tags)
    drafts = {"And": {"Prefix": "a/", "Tags": [{"Key": "class", "Value": "draft"}], "ObjectSizeGreaterThan": 3}}
    rules = [
        {
            "ID": "drafts",
            "Status": "Enabled",
            "Filter": drafts,
            "Expiration": {"Date": datetime(2020, 1, 1, tzinfo=timezone.utc)},
        },
        {"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}},
    ]
    s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": rules})
    with refused("NotImplemented"):
        transition = rules[1] | {"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}
        s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [transition]})
    assert s3.get_bucket_lifecycle_configuration(**bucket)["Rules"] == rules
    cluster.wait_until("the draft expires", lambda: s3.list_objects_v2(**bucket)["KeyCount"] < 3)
    assert [item["Key"] for item in s3.list_objects_v2(**bucket)["Contents"]] == ["a/kept", "b/kept"]
    announced = '00:00:00 GMT", rule-id="all"'
    cluster.wait_until(
        "the expiry is announced", lambda: announced in s3.head_object(**bucket, Key="a/kept").get("Expiration", "")
    )


def check_quota(cluster: Cluster) -> None:
    """`flotilla file` also recognizes its download of a file that S3 stored in parts, and shows unfinished uploads."""

    def file(*words: str) -> Any:
        return json.loads(cluster.command("file", "--output", "json", *words))

    s3, place = cluster.boto(), {"Bucket": "quota", "Key": "parts"}
    s3.create_bucket(Bucket="quota")
    file("quota", "quota", "10")
    upload = place | {"UploadId": s3.create_multipart_upload(**place)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"12345678")["ETag"]}
    assert file("upload", "list", "quota")["stored_bytes"] == file("show", "quota")["upload_bytes"] == 8
    with refused("InsufficientStorage"):
        s3.put_object(Bucket="quota", Key="more", Body=b"abc")
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    copy = cluster.folder / "quota-copy"
    assert [file("get", "quota/parts", str(copy))["status"] for _ in range(2)] == ["fetched", "unchanged"]
    copy.write_bytes(b"87654321")
    assert "has other contents" in cluster.try_command("file", "get", "quota/parts", str(copy)).stderr
    file("quota", "quota", "none")
    s3.put_object(Bucket="quota", Key="more", Body=b"abc")


def check_minio_node(cluster: Cluster) -> None:
    script = str(Path(__file__).resolve().with_name("s3_minio.cjs"))
    cluster.run_with_key("node", script, cluster.address("s3", 3), json.dumps(["large", "empty", *ODD_NAMES]))


def check_mc(cluster: Cluster) -> None:
    def mc(*arguments: str) -> str:
        alias = f"{security.scheme()}://{cluster.key.id}:{cluster.key.secret}@{cluster.address('s3', 1)}"
        return cluster.run("mc", "--json", *arguments, MC_HOST_s=alias, MC_REGION=REGION)

    mc("mb", "s/minio-mc")
    mc("mirror", "tree", "s/minio-mc")
    for algorithm in "CRC32C", "CRC64NVME":
        mc("cp", "--checksum", algorithm, "tree/large", "tree/medium", "s/minio-mc/")
    mc("mirror", "s/minio-mc", "mc-copy")
    cluster.assert_same_tree("mc-copy")
    assert_serves(json.loads(mc("share", "download", "s/minio-mc/medium"))["share"], LARGE[:200_000])
    mc("rb", "--force", "s/minio-mc")


def passes(name: str, cluster: Cluster) -> bool:
    try:
        globals()[f"check_{name}"](cluster)
    except Exception:
        print(f"{name} failed:\n{traceback.format_exc()}", flush=True)
        return False
    print(f"{name}: ok", flush=True)
    return True


def main() -> int:
    default = [name.removeprefix("check_") for name in globals() if name.startswith("check_") and name != "check_mc"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--port", type=int, default=8700, help="the first of 23 ports")
    parser.add_argument("checks", nargs="*", default=default, help=f"mc, {', '.join(default)}")
    options = parser.parse_intermixed_args()
    with Cluster(options.binary, options.port) as cluster:
        cluster.set_up()
        results = [passes(name, cluster) for name in options.checks if name == "clock"]
        with ThreadPoolExecutor(4) as pool:
            results += pool.map(lambda name: passes(name, cluster), [name for name in options.checks if name != "clock"])
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
