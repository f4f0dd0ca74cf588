"""SCRAM with stock clients, for a token and for a chosen login. A client that has logged in sees only its token's topic."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import struct
import subprocess
from pathlib import Path

import kafka
from confluent_kafka.admin import AdminClient
from harness import TIMEOUT_S, security, wait_for
from kafka.protocol.sasl import SaslAuthenticateRequest, SaslHandshakeRequest
from kafka_cluster import Cluster
from kafka_groups import Connection

HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
NAME = "scram"
CHOSEN = ("Legacy.User", "pässword,=1")


def logs_in(
    cluster: Cluster, node: int, login: tuple[str, str], version: int = 1, mechanism: str = "SCRAM-SHA-256"
) -> bool:
    """One exchange after a handshake of this version. Stock clients choose the version themselves."""
    connection, algorithm = Connection(cluster, node, token=""), HASHES[mechanism]
    with connection.socket, connection.socket.makefile("rb") as replies:

        def exchange(message: str) -> str:
            if version == 1:
                return bytes(
                    connection.call(SaslAuthenticateRequest[1](auth_bytes=message.encode())).auth_bytes
                ).decode()
            connection.socket.sendall(struct.pack(">i", len(message)) + message.encode())
            return replies.read(int.from_bytes(replies.read(4), "big")).decode()

        assert connection.call(SaslHandshakeRequest[version](mechanism=mechanism)).error_code == 0
        first = f"n={login[0]},r=nonce"
        challenge = exchange(f"n,,{first}")
        nonce, salt, iterations = (attribute[2:] for attribute in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(algorithm, login[1].encode(), base64.b64decode(salt), int(iterations))
        client_key, server_key = (hmac.digest(salted, label, algorithm) for label in (b"Client Key", b"Server Key"))
        signed = f"{first},{challenge},c=biws,r={nonce}".encode()
        signature = hmac.digest(hashlib.new(algorithm, client_key).digest(), signed, algorithm)
        proof = bytes(left ^ right for left, right in zip(client_key, signature, strict=True))
        final = exchange(f"c=biws,r={nonce},p={base64.b64encode(proof).decode()}")
        assert final in ("", f"v={base64.b64encode(hmac.digest(server_key, signed, algorithm)).decode()}"), final
        return bool(final)


def stock_clients_log_in(cluster: Cluster, user: str, password: str) -> None:
    for mechanism in HASHES:
        librdkafka = cluster.config() | security.librdkafka(password, user, mechanism)
        assert list(AdminClient(librdkafka).list_topics(timeout=TIMEOUT_S).topics) == [NAME]
        # Debian's kcat has an older librdkafka.
        flags = [f"-X{name}={value}" for name, value in librdkafka.items()]
        listed = subprocess.check_output(
            ["kcat", "-LJ", "-b", cluster.bootstrap, f"-m{TIMEOUT_S}", *flags], timeout=TIMEOUT_S
        )
        assert [topic["topic"] for topic in json.loads(listed)["topics"]] == [NAME]
        consumer = kafka.KafkaConsumer(**cluster.python_config() | security.kafka_python(password, user, mechanism))
        assert consumer.topics() == {NAME}
        consumer.close()
    environment = cluster.client_environment() | {"KAFKA_USERNAME": user, "KAFKA_PASSWORD": password}
    script = Path(__file__).with_name("kafkajs_scram.cjs")
    subprocess.run(["node", script, cluster.bootstrap, NAME], env=environment, timeout=TIMEOUT_S, check=True)


def scram(cluster: Cluster) -> None:
    """Both mechanisms work after both handshakes, with both secrets of a rotation, and until the token is revoked."""
    cluster.create_topic(NAME)
    cluster.create_topic(f"hidden-from-{NAME}")
    file = cluster.folder / "login.env"
    file.write_text(f"KAFKA_USERNAME={CHOSEN[0]}\nKAFKA_PASSWORD={CHOSEN[1]}\n", encoding="utf-8")
    foreign = cluster.command("token", "create", "no-kafka", "--role", "read", "--service", "cluster").strip()
    old = cluster.create_token(NAME, "write", NAME)
    new = cluster.command("token", "rotate", NAME, "--keep", "1h", "--kafka-login-from", str(file)).strip()
    wait_for("all nodes know the login", lambda: all(logs_in(cluster, node, CHOSEN) for node in cluster.ids))
    for version in (0, 1):
        for mechanism in HASHES:
            for login in [(NAME, old), (NAME, new), CHOSEN]:
                assert logs_in(cluster, 1, login, version, mechanism)
            for login in [(NAME, CHOSEN[1]), ("unknown", new), ("no-kafka", foreign)]:
                assert not logs_in(cluster, 1, login, version, mechanism)
    stock_clients_log_in(cluster, NAME, new)
    stock_clients_log_in(cluster, *CHOSEN)
    cluster.command("token", "revoke", NAME)
    wait_for("the logins end", lambda: not any(logs_in(cluster, 2, login) for login in [(NAME, new), CHOSEN]))
