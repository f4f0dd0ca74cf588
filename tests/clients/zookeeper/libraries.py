"""Client libraries that do not begin each connection with a token."""

import asyncio
import os
import subprocess
from pathlib import Path

import harness
import pytest
from aiozk import ZKClient
from kazoo.exceptions import NoAuthError
from kazoo.security import make_acl
from servers import PASSWORD, LoginCluster


def check_aiozk(cluster: LoginCluster) -> None:
    """Its network admits aiozk, which hands over a lock."""
    cluster.serve()
    cluster.create_token("app", "--zookeeper-network=127.0.0.0/24")

    async def run() -> None:
        one, two = clients = [ZKClient(cluster.connect_string("plain")) for _ in range(2)]
        for client in clients:
            await client.start()
        async with one.recipes.Lock("/lock"):
            waiter = asyncio.create_task(two.recipes.Lock("/lock").acquire())
            while len(await one.get_children("/lock")) < 2:
                await asyncio.sleep(0.05)
            assert not waiter.done()
        await waiter
        for client in clients:
            await client.close()

    asyncio.run(asyncio.wait_for(run(), harness.TIMEOUT_S))


def check_aiozk_failover(cluster: LoginCluster) -> None:
    """aiozk moves to another node. It notices the death only after a session timeout, so its session may end."""
    cluster.serve()
    cluster.create_token("app", "--zookeeper-network=127.0.0.0/24")

    async def run() -> None:
        client = ZKClient(cluster.connect_string("plain"))
        await client.start()
        await client.create("/before")
        connection = client.session.conn
        cluster.nodes[next(it for it in cluster.ids if cluster.port_of("plain", it) == connection.port)].stop()
        while client.session.conn is connection:
            await asyncio.sleep(0.05)
        await client.create("/before/after")
        assert await client.get_children("/before") == ["after"]
        await client.close()

    asyncio.run(asyncio.wait_for(run(), harness.TIMEOUT_S))


def check_node_client(cluster: LoginCluster) -> None:
    """node-zookeeper-client keeps its session, its watch and its queued requests through its node's restart."""
    cluster.serve()
    environment = os.environ | {"FLOTILLA_TOKEN": cluster.create_token("app")}
    words = ["node", Path(__file__).with_name("queued_requests.cjs"), cluster.address("plain")]
    client = cluster.start(*words, env=environment, stdout=subprocess.PIPE, text=True).popen
    assert client.stdout.readline() == "ready\n"
    cluster.nodes[1].stop()
    assert client.stdout.readline() == "queued\n"
    cluster.nodes[1].restart()
    assert client.wait() == 0


def check_kazoo_sasl(cluster: LoginCluster) -> None:
    """DIGEST-MD5 admits kazoo and gives it an identity of its own, which survives a rotation."""
    cluster.serve()
    for user in ("ada", "bob"):
        cluster.create_login(user)
    ada, bob = ({"mechanism": "DIGEST-MD5", "username": user, "password": PASSWORD} for user in ("ada", "bob"))
    with cluster.session(sasl_options=ada) as client:
        client.create("/own", b"kept", acl=[make_acl("sasl", "ada", all=True)])
    cluster.command("token", "rotate", "ada")
    with cluster.session(sasl_options=ada) as client:
        client.sync("/")
        assert client.get("/own")[0] == b"kept"
    with cluster.session(sasl_options=bob) as client:
        client.sync("/")
        with pytest.raises(NoAuthError):
            client.get("/own")
