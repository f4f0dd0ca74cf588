"""Public reads, and web frameworks that rely on them, against three nodes that require tokens.

python s3_web.py FLOTILLA [--port PORT]

Changes go to node 1 and anonymous reads to node 2, without a wait between them.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import io
import json
import os
from pathlib import Path

import xxhash
from django.conf import settings
from django.core.files.base import ContentFile
from s3_clients import LARGE, WEB, Cluster, assert_serves, refused
from storages.backends.s3 import S3Storage

FOREIGN_PAGE = {"Host": "files.example", "Origin": "https://app.example", "Sec-Fetch-Site": "cross-site"}


def expect(cluster: Cluster, status: int, *lines: str) -> None:
    """Sends requests such as `GET /bucket/key` as a foreign page would."""
    for line in lines:
        method, path = line.split()
        response = WEB.request(method, cluster.origin("s3", 2) + path, headers=FOREIGN_PAGE)
        assert response.status == status, (line, response.status, response.data)
        assert status == 200 or method == "HEAD" or b"<Error><Code>" in response.data, (line, response.data)
        assert "x-amz-acl" not in response.headers


def check_policy(cluster: Cluster) -> None:
    s3 = cluster.boto()
    s3.create_bucket(Bucket="site")
    for key in "a-closed", "open/a", "z-closed":
        s3.put_object(Bucket="site", Key=key, Body=b"a")
    allow = {"Effect": "Allow", "Principal": "*"}
    read = allow | {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/open/*"}
    listing = allow | {
        "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::site",
        "Condition": {"StringLike": {"s3:prefix": "open/*"}},
    }
    policy = json.dumps({"Statement": [read, listing]})
    s3.delete_bucket_policy(Bucket="site")
    s3.put_bucket_policy(Bucket="site", Policy=policy)
    with refused("NotImplemented"):
        s3.put_bucket_policy(Bucket="site", Policy=policy.replace("GetObject", "PutObject"))
    assert s3.get_bucket_policy(Bucket="site")["Policy"] == policy
    assert s3.get_bucket_policy_status(Bucket="site")["PolicyStatus"]["IsPublic"]
    expect(cluster, 200, "GET /site/open/a", "HEAD /site/open/a", "GET /site?list-type=2&prefix=open/")
    expect(cluster, 404, "GET /site/open/absent")
    expect(cluster, 400, "GET /site/open/a?response-content-type=text/html")
    expect(
        cluster,
        403,
        "GET /site/a-closed",
        "GET /site/absent",
        "GET /absent/a",
        "GET /site",
        "GET /site?versions&prefix=open/",
    )
    expect(cluster, 403, "PUT /site/open/a", "DELETE /site/open/a", "GET /site?policy", "DELETE /site?policy")
    expect(cluster, 403, *(f"GET /site/open/a?{query}" for query in ("acl", "tagging", "versionId=null")))
    page = WEB.request("GET", f"{cluster.endpoint}/site?prefix=open/&prefix=&marker=0").data
    assert b"open/a" in page and b"closed" not in page, page

    scoped = cluster.boto(
        cluster.issue_key("create", "scoped", "--role", "write", "--service", "s3", "--keys", "files/site/own/")
    )
    assert scoped.get_object(Bucket="site", Key="open/a")["Body"].read() == b"a"
    for call, arguments in (
        (scoped.get_object, {"Key": "a-closed"}),
        (scoped.put_object_acl, {"Key": "a-closed", "ACL": "public-read"}),
        (scoped.put_bucket_acl, {"ACL": "public-read"}),
        (scoped.put_bucket_policy, {"Policy": policy}),
        (scoped.delete_public_access_block, {}),
    ):
        with refused("AccessDenied"):
            call(Bucket="site", **arguments)

    s3.put_public_access_block(
        Bucket="site", PublicAccessBlockConfiguration={"RestrictPublicBuckets": True, "BlockPublicPolicy": True}
    )
    expect(cluster, 403, "GET /site/open/a")
    with refused("AccessDenied"):
        s3.put_bucket_policy(Bucket="site", Policy=policy)
    s3.delete_public_access_block(Bucket="site")
    expect(cluster, 200, "GET /site/open/a")
    s3.delete_bucket_policy(Bucket="site")
    expect(cluster, 403, "GET /site/open/a")


def check_acls(cluster: Cluster) -> None:
    s3 = cluster.boto()
    s3.create_bucket(Bucket="acls", ACL="public-read")
    s3.put_object(Bucket="acls", Key="open", Body=b"a", ACL="public-read")
    s3.copy_object(Bucket="acls", Key="copy", CopySource="acls/open")
    expect(cluster, 200, "GET /acls", "HEAD /acls", "GET /acls/open")
    expect(cluster, 403, "GET /acls/copy")
    acl = s3.get_object_acl(Bucket="acls", Key="open")
    s3.put_object_acl(Bucket="acls", Key="copy", AccessControlPolicy={name: acl[name] for name in ("Owner", "Grants")})
    s3.put_object(Bucket="acls", Key="open", Body=b"private")
    s3.put_bucket_acl(Bucket="acls", ACL="private")
    expect(cluster, 200, "GET /acls/copy")
    expect(cluster, 403, "GET /acls", "GET /acls/open")

    appender = cluster.boto(cluster.issue_key("create", "appender", "--role", "append", "--service", "s3"))
    with refused("AccessDenied"):
        appender.put_object(Bucket="acls", Key="new", ACL="public-read")
    with refused("AccessDenied"):
        appender.create_bucket(Bucket="appended", ACL="public-read")
    # Whoever holds a presigned URL cannot add an ACL to it.
    for version in "s3", "s3v4":
        url = cluster.boto(signature_version=version).generate_presigned_url(
            "put_object", {"Bucket": "acls", "Key": "new"}
        )
        assert WEB.request("PUT", url, headers={"x-amz-acl": "public-read"}).status == 403
        assert WEB.request("PUT", f"{url}&x-amz-acl=public-read").status == 403

    s3.put_bucket_ownership_controls(
        Bucket="acls", OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    )
    expect(cluster, 403, "GET /acls/copy")
    with refused("AccessControlListNotSupported"):
        s3.put_object(Bucket="acls", Key="new", ACL="public-read")
    s3.delete_bucket_ownership_controls(Bucket="acls")
    s3.put_public_access_block(
        Bucket="acls", PublicAccessBlockConfiguration={"BlockPublicAcls": True, "IgnorePublicAcls": True}
    )
    expect(cluster, 403, "GET /acls/copy")
    with refused("AccessDenied"):
        s3.create_multipart_upload(Bucket="acls", Key="new", ACL="public-read")


def check_deleted_objects_are_private(cluster: Cluster) -> None:
    s3 = cluster.boto()
    s3.create_bucket(Bucket="history")
    s3.put_bucket_versioning(Bucket="history", VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket="history", Key="a", ACL="public-read")["VersionId"]
    s3.delete_object(Bucket="history", Key="a")
    expect(cluster, 403, "GET /history/a", f"GET /history/a?versionId={version}")


def check_host_names_and_probes(cluster: Cluster) -> None:
    """A bucket may have the name of a probe."""
    cluster.boto().create_bucket(Bucket="healthz")
    signer = cluster.boto(url="http://files.example", signature_version="s3v4")
    url = signer.generate_presigned_url("put_object", {"Bucket": "healthz", "Key": "a"})
    expect(cluster, 200, f"PUT {url.removeprefix('http://files.example')}")
    assert len(cluster.boto().list_objects(Bucket="healthz")["Contents"]) == 1
    for path in "healthz", "readyz", "minio/health/live", "minio/health/ready":
        assert_serves(f"{cluster.endpoint}/{path}", b"ok\n")


def check_checksums(cluster: Cluster) -> None:
    s3, data = cluster.boto(), LARGE[:200_000]
    s3.create_bucket(Bucket="sums")
    hashes = {
        "SHA512": hashlib.sha512,
        "MD5": hashlib.md5,
        "XXHASH64": xxhash.xxh64,
        "XXHASH3": xxhash.xxh3_64,
        "XXHASH128": xxhash.xxh128,
    }
    for name, function in hashes.items():
        checksum = {f"Checksum{name}": base64.b64encode(function(data).digest()).decode()}
        s3.put_object(Bucket="sums", Key=name, Body=data, StorageClass="REDUCED_REDUNDANCY", **checksum)
        assert checksum.items() <= s3.head_object(Bucket="sums", Key=name, ChecksumMode="ENABLED").items()
    s3.upload_fileobj(io.BytesIO(LARGE[: 9 << 20]), "sums", "parts", {"ChecksumAlgorithm": "SHA512"})
    assert s3.head_object(Bucket="sums", Key="parts", ChecksumMode="ENABLED")["ChecksumSHA512"].endswith("==-2")


def check_strapi(cluster: Cluster) -> None:
    cluster.boto().create_bucket(Bucket="strapi")
    script = str(Path(__file__).resolve().with_name("s3_strapi.cjs"))
    for file in cluster.tree / "medium", cluster.tree / "large":
        assert_serves(cluster.run_with_key("node", script, cluster.endpoint, "strapi", str(file)), file.read_bytes())


def check_django(cluster: Cluster) -> None:
    cluster.boto().create_bucket(Bucket="django")
    settings.configure()
    connection = {"endpoint_url": cluster.endpoint, "access_key": cluster.key.id, "secret_key": cluster.key.secret}
    storage = S3Storage(bucket_name="django", default_acl="public-read", querystring_auth=False, **connection)
    url = storage.url(storage.save("avatars/grüße 1.png", ContentFile(b"picture")))
    assert "?" not in url
    assert_serves(url, b"picture")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--port", type=int, default=8704, help="the first of 23 ports")
    options = parser.parse_args()
    with Cluster(options.binary, options.port) as cluster:
        cluster.set_up()
        for name, check in list(globals().items()):
            if name.startswith("check_"):
                check(cluster)
                print(f"{name.removeprefix('check_')}: ok", flush=True)


if __name__ == "__main__":
    main()
