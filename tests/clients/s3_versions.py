"""Versions through boto3, HTTP, tus, TFTP and `flotilla file`, against a node that requires tokens.

python s3_versions.py FLOTILLA [--port PORT]
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import subprocess
from typing import Any

import boto3
from harness import Cluster, retry, security
from s3_clients import REGION, TIMEOUT_S, WEB, refused


def connect(cluster: Cluster, name: str, *grant: str) -> Any:
    key = cluster.s3_key("create", name, *grant)
    s3 = boto3.Session(key.id, key.secret, region_name=REGION).client("s3", endpoint_url=cluster.origin("s3"))
    retry(s3.list_buckets, Exception)
    return s3


def send(cluster: Cluster, line: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> bytes:
    method, path = line.split()
    token = security.bearer(security.token() or cluster.admin_token())
    response = WEB.request(method, cluster.url(f"/v1/files/{path}"), body=body, headers=token | (headers or {}))
    assert response.status < 300, (line, response.status, response.data)
    return response.data


def versions(cluster: Cluster, path: str) -> list[str]:
    lines = cluster.command("file", "list", "--versions", path, "--output", "json").splitlines()
    return [json.loads(line)["version_id"] for line in lines]


def create_versioned(s3: Any, bucket: str) -> None:
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


def check_interfaces(cluster: Cluster, s3: Any) -> None:
    """Every interface keeps what it replaces or deletes, and the command line brings it back."""
    send(cluster, "PUT tftp/a", b"unversioned")
    assert cluster.command("file", "versioning", "tftp") == "unversioned\n"
    cluster.command("file", "versioning", "tftp", "enabled")
    s3.put_object(Bucket="tftp", Key="a", Body=b"s3" * 5000)
    send(cluster, "PUT tftp/a", b"http")
    send(cluster, "PUT tftp/ab", b"neighbour")
    tus = {"Tus-Resumable": "1.0.0", "Upload-Length": "3", "Content-Type": "application/offset+octet-stream"}
    send(cluster, "POST -/tus", b"tus", tus | {"Upload-Metadata": f"path {base64.b64encode(b'tftp/a').decode()}"})
    subprocess.run(
        ["curl", "-sST-", f"tftp://{cluster.address('tftp')}/a"], input=b"tftp", check=True, timeout=TIMEOUT_S
    )
    cluster.command("file", "delete", "tftp/a")
    _marker, *ids = versions(cluster, "tftp/a")
    found = [send(cluster, f"GET -/versions/tftp/a?version_id={version}") for version in ids]
    assert found == [b"tftp", b"tus", b"http", b"s3" * 5000, b"unversioned"], found

    for line, status, current in [
        ("restore tftp/a", 0, b"tftp"),
        ("restore tftp/a", 1, b"tftp"),
        (f"delete tftp/a --version-id {ids[0]}", 0, b"tus"),
        (f"delete tftp/a --version-id {ids[0]}", 3, b"tus"),
        (f"restore tftp/a --version-id {ids[3]}", 0, b"s3" * 5000),
        ("restore tftp/a --version-id null", 0, b"unversioned"),
        ("restore tftp/never", 3, b"unversioned"),
        ("delete tftp --all-versions", 1, b"unversioned"),
    ]:
        done = cluster.try_command("file", *line.split())
        assert (done.returncode, send(cluster, "GET tftp/a")) == (status, current), (line, done)
    cluster.command("file", "delete", "tftp/a", "--all-versions")
    assert len(versions(cluster, "tftp")) == 1
    assert "--all-versions" in cluster.try_command("file", "delete", "tftp", "-ry").stderr
    cluster.command("file", "delete", "tftp", "-ry", "--all-versions")
    with refused("NoSuchBucket"):
        s3.list_object_versions(Bucket="tftp")


def check_markers_and_pages(_: Cluster, s3: Any) -> None:
    """A client can empty a bucket page by page, although each page's last version is gone when it asks for the next."""
    create_versioned(s3, "pages")
    file = {"Bucket": "pages", "Key": "a +{b}"}
    ids = [s3.put_object(**file)["VersionId"] for _ in range(6)]
    marker = s3.delete_object(**file)["VersionId"]
    for code, version in ("MethodNotAllowed", marker), ("NoSuchVersion", "null"), ("InvalidArgument", "3"):
        with refused(code):
            s3.get_object(**file, VersionId=version)
    with refused("InvalidRequest"):
        s3.copy_object(**file, CopySource=file | {"VersionId": marker})
    tags = [{"Key": "k", "Value": "v"}]
    assert s3.put_object_tagging(**file, VersionId=ids[1], Tagging={"TagSet": tags})["VersionId"] == ids[1]
    copy = s3.copy_object(**file, CopySource=file | {"VersionId": ids[1]})
    assert copy["CopySourceVersionId"] == ids[1] and s3.get_object_tagging(**file)["TagSet"] == tags
    for page in s3.get_paginator("list_object_versions").paginate(Bucket="pages", PaginationConfig={"PageSize": 3}):
        with refused("BucketNotEmpty"):
            s3.delete_bucket(Bucket="pages")
        listed = [
            {"Key": item["Key"], "VersionId": item["VersionId"]}
            for item in page["Versions"] + page.get("DeleteMarkers", [])
        ]
        assert "Errors" not in s3.delete_objects(Bucket="pages", Delete={"Objects": listed})
    s3.delete_bucket(Bucket="pages")


def check_limited_keys(cluster: Cluster, s3: Any) -> None:
    create_versioned(s3, "kept")
    version = {"Bucket": "kept", "Key": "a", "VersionId": s3.put_object(Bucket="kept", Key="a")["VersionId"]}
    appender = connect(cluster, "appender", "--role", "append", "--service", "s3")
    scoped = connect(cluster, "scoped", "--role", "write", "--service", "s3", "--keys", "files/kept/own/")
    for client in appender, scoped:
        with refused("AccessDenied"):
            client.delete_object(**version)
        with refused("AccessDenied"):
            client.put_bucket_versioning(Bucket="kept", VersioningConfiguration={"Status": "Suspended"})
    with refused("AccessDenied"):
        scoped.copy_object(Bucket="kept", Key="own/a", CopySource=version)
    assert "Versions" not in scoped.list_object_versions(
        Bucket="kept", Prefix="own/", KeyMarker="a", VersionIdMarker="null"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--port", type=int, default=8708, help="the first of 22 ports")
    options = parser.parse_args()
    ports = {"http": options.port, "peer": options.port + 10, "s3": options.port + 20, "tftp": options.port + 21}
    with Cluster(options.binary, ports, 1) as cluster:
        environment = cluster.client_environment()
        os.environ.clear()
        os.environ.update(environment)
        cluster.start_test_nodes(["services.tftp.writable=true", "access.public=tftp"], tokens="required")
        cluster.log_in("files")
        s3 = connect(cluster, "everything", "--role", "write", "--service", "s3")
        for check in check_interfaces, check_markers_and_pages, check_limited_keys:
            check(cluster, s3)
            print(f"{check.__name__.removeprefix('check_')}: ok", flush=True)


if __name__ == "__main__":
    main()
