"""TLS and tokens, as each kind of client configures them.

A secure cluster exports FLOTILLA_CA_FILE, and logging in exports FLOTILLA_TOKEN, so clients in other processes and
languages find both. Without these variables, the functions here give the settings for plaintext without a login.
"""

from __future__ import annotations

import atexit
import os
import shutil
import socket
import ssl
import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

from .wait import TIMEOUT_S

IS_PLAINTEXT_RUN = os.environ.get("FLOTILLA_TEST_PLAINTEXT") == "1"
# Where flotilla, OpenSSL and Go, requests and botocore, curl, and Node.js look for a certificate authority.
CA_VARIABLES = ("FLOTILLA_CA_FILE", "SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
CERTIFIED_HOSTS = "127.0.0.1,127.0.0.10,127.0.0.11,127.0.0.12,127.0.0.13,localhost,flotilla.test"


@cache
def certificates(binary: str) -> Path:
    """A folder with authority.pem, node.pem and node-key.pem, for all clusters of this process."""
    folder = Path(tempfile.mkdtemp(prefix="flotilla-certificates-"))
    atexit.register(shutil.rmtree, folder)
    subprocess.run([binary, "cert", folder, f"node={CERTIFIED_HOSTS}"], capture_output=True, check=True)
    # Patroni runs as another user.
    folder.chmod(0o755)
    return folder


def authority() -> str | None:
    return os.environ.get("FLOTILLA_CA_FILE")


def token() -> str | None:
    return os.environ.get("FLOTILLA_TOKEN")


def variables() -> dict[str, str]:
    """What a client with an environment of its own must inherit."""
    return {name: os.environ[name] for name in (*CA_VARIABLES, "FLOTILLA_TOKEN") if name in os.environ}


def scheme(plain: str = "http") -> str:
    """Also for "ws" and "redis"."""
    return f"{plain}s" if authority() else plain


def context() -> ssl.SSLContext | None:
    return ssl.create_default_context(cafile=authority()) if authority() else None


def connect(host: str, port: int, timeout_s: float = TIMEOUT_S) -> socket.socket:
    connection, tls = socket.create_connection((host, port), timeout_s), context()
    return tls.wrap_socket(connection, server_hostname=host) if tls else connection


def bearer(secret: str | None = None) -> dict[str, str]:
    secret = secret or token()
    return {"Authorization": f"Bearer {secret}"} if secret else {}


def auth_line() -> bytes:
    """The first line of a line protocol."""
    return f"auth {token()}\n".encode() if token() else b""


def redis_url(port: int | str, db: int) -> str:
    """A cluster without tokens accepts any password."""
    return f"{scheme('redis')}://default:{token() or 'x'}@127.0.0.1:{port}/{db}"


def redis_py() -> dict[str, Any]:
    return {"ssl": bool(authority()), "ssl_ca_certs": authority(), "password": token()}


def kazoo() -> dict[str, Any]:
    return {"use_ssl": True, "ca": authority(), "auth_data": [("token", token())]} if authority() else {}


def librdkafka(password: str | None = None, user: str = "any", mechanism: str = "PLAIN") -> dict[str, Any]:
    if not (password := password or token()):
        return {}
    login = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}
    if authority():
        return {**login, "security.protocol": "SASL_SSL", "ssl.ca.location": authority()}
    return {**login, "security.protocol": "SASL_PLAINTEXT"}


def kafka_python(password: str | None = None, user: str = "any", mechanism: str = "PLAIN") -> dict[str, Any]:
    """Also for aiokafka."""
    if not (password := password or token()):
        return {}
    login = {"sasl_mechanism": mechanism, "sasl_plain_username": user, "sasl_plain_password": password}
    return {**login, "security_protocol": "SASL_SSL" if authority() else "SASL_PLAINTEXT", "ssl_context": context()}


def kafka_java(prefix: str = "") -> list[str]:
    """Properties as NAME=VALUE, each after the prefix."""
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    settings = ["security.protocol=SASL_SSL", "ssl.truststore.type=PEM", f"ssl.truststore.location={authority()}"]
    settings += ["sasl.mechanism=PLAIN", f'sasl.jaas.config={module} required username="any" password="{token()}";']
    return [prefix + setting for setting in settings] if authority() else []
