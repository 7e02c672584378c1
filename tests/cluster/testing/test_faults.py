"""The faults of a cluster. The tests share one, and each leaves it healthy."""

import asyncio
import socket

import nats
import pytest

from natsfleet.shared.linux.process_table import is_stopped, list_session
from natsfleet.testing import ServerError, run_cluster
from tests.kit.eventually import eventually

CONFIG = """
accounts {
  A { jetstream: enabled, users: [{user: a, password: a}] }
  B { jetstream: enabled, users: [{user: b, password: b}] }
}
no_auth_user: a
"""


async def add_stream(url, name, **login):
    async with await nats.connect(url, **login) as nc:
        await nc.jetstream().add_stream(name=name, num_replicas=3)


async def publish(node):
    async with await nats.connect(node.url) as nc:
        return (await nc.jetstream().publish("ORDERS", b"", timeout=20)).seq


@pytest.fixture(scope="module")
def cluster():
    with run_cluster(config=CONFIG) as running:
        asyncio.run(add_stream(running.urls, "ORDERS"))
        yield running


def test_killed_leader_is_replaced_and_returns_at_its_address(cluster):
    leader = cluster.leader("ORDERS")
    seq = asyncio.run(publish(leader))
    pid = leader.pid
    assert cluster.kill_leader("ORDERS") is leader
    assert not list_session(pid)
    assert not leader.is_running
    with socket.socket() as other_program, pytest.raises(OSError, match="in use"):
        other_program.bind(("127.0.0.1", leader.port()))
    with pytest.raises(ServerError, match="is not running"):
        leader.pause()
    assert asyncio.run(publish(cluster.leader("ORDERS"))) == seq + 1
    leader.restart()
    cluster.wait_healthy()
    assert asyncio.run(publish(leader)) == seq + 2
    assert leader.logs().count("Server is ready") >= 2


def test_paused_leader_is_replaced(cluster):
    leader = cluster.leader("ORDERS")
    leader.pause()
    try:
        assert all(is_stopped(pid) for pid in list_session(leader.pid))
        with pytest.raises(ServerError, match="is paused"):
            leader.cut_connections()
        assert cluster.leader("ORDERS") is not leader
    finally:
        leader.resume()
    cluster.wait_healthy()
    assert asyncio.run(publish(leader))


def test_drained_node_warns_its_client_and_hands_over(cluster):
    leader = cluster.leader("ORDERS")

    async def drain():
        warned = asyncio.Event()

        async def on_lame_duck():
            warned.set()

        async with await nats.connect(leader.url, lame_duck_mode_cb=on_lame_duck, reconnect_time_wait=0.05) as nc:
            await asyncio.to_thread(leader.drain)
            assert warned.is_set()
            await eventually(lambda: nc.is_connected and nc.connected_url.port != leader.port())
            assert cluster.cut_connections() == 1
            await eventually(lambda: nc.is_connected and nc.stats["reconnects"] == 2)

    asyncio.run(drain())
    assert not leader.is_running
    assert cluster.leader("ORDERS") is not leader
    leader.restart()
    cluster.wait_healthy()


def test_unknown_or_ambiguous_name_is_an_error(cluster):
    with pytest.raises(KeyError, match="the nodes are n1, n2, n3"):
        cluster["n4"]
    with pytest.raises(ServerError, match="has a stream named 'ODRERS'"):
        cluster.kill_leader("ODRERS")
    for user in ("a", "b"):
        asyncio.run(add_stream(cluster.urls, "TWICE", user=user, password=user))
    with pytest.raises(ServerError, match="choose one with `account`"):
        cluster.kill_leader("TWICE")
    assert cluster.leader("TWICE", account="B").is_running


def test_refused_reload_keeps_the_configuration(cluster):
    node = cluster["n1"]
    before = node._config_path.read_text()
    with pytest.raises(ServerError, match="n1 keeps its configuration"):
        node.reload(CONFIG + "max_closed_clients: 5")
    assert node._config_path.read_text() == before
