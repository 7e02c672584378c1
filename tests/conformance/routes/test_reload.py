"""Effects of reloading the cluster block and accounts on established routes."""

from __future__ import annotations

import json
import signal
from contextlib import AsyncExitStack
from typing import Any

import pytest
import trio

from tests.conftest import Dial
from tests.kit.clusters import cluster_config
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.route_peer import RoutePeer, fake_route_listener, route_peer
from tests.kit.servers import Server, ServerKind, running_server

USERS = """
accounts {
    X { users: [{user: x, password: x}] }
    P { users: [{user: p, password: p}] }
}
no_auth_user: x
"""
VIOLATION = b"-ERR 'Authorization Violation'"


async def reload(server: Server, config: str) -> None:
    """Write `config` and wait until the server has reloaded it."""
    server.write_config(config)
    before = server.log_text().count("Reloaded server configuration")
    server.signal(signal.SIGHUP)
    await eventually(lambda: server.log_text().count("Reloaded server configuration") > before, what="the reload")


async def read_until_line(peer: RoutePeer, line: bytes) -> list[bytes]:
    """Read until `line` arrives and return the preceding lines."""
    before = []
    with trio.fail_after(10):
        while (received := await peer.line()) != line:
            assert received, before
            before.append(received)
    return before


async def join_and_read_interest(peer: RoutePeer, expected: set[bytes]) -> set[bytes]:
    """Send the handshake, wait for the `expected` lines and return all lines up to a later PONG."""
    await peer.send_handshake(peer.server_id, proto=1)
    received: set[bytes] = set()
    while missing := expected - received:
        line = missing.pop()
        received.update(await read_until_line(peer, line), [line])
    return received.union(await peer.read_until_pong())


def parse_infos(lines: set[bytes]) -> list[dict[str, Any]]:
    return [json.loads(line[5:]) for line in lines if line.startswith(b"INFO ")]


def filter_interest(lines: set[bytes], token: bytes) -> set[bytes]:
    """Return the non-INFO lines that contain `token`."""
    return {line for line in lines if not line.startswith(b"INFO ") and token in line.split()}


async def wait_for_info(peer: RoutePeer, **fields: Any) -> None:
    """Read until an INFO with these fields arrives."""
    with trio.fail_after(10):
        while True:
            line = await peer.line()
            assert line, "the server closed the connection"
            if line.startswith(b"INFO ") and json.loads(line[5:]).items() >= fields.items():
                return


def build_permissions_config(permissions: str) -> str:
    return cluster_config(more=f"permissions {{ {permissions} }}") + USERS


async def test_import_change_updates_interest(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config=build_permissions_config('import: ["a.>", "b.>"]')) as server:
        client = await login(server)
        for sid, subject in enumerate((b"a.1", b"b.1", b"c.1")):
            await client.send(b"SUB %b %d\r\n" % (subject, sid))
        await client.send(b"SUB c.2 q 8\r\n")
        await client.ping_pong()
        async with route_peer(server) as peer:
            allowed = {b"RS+ X a.1", b"RS+ X b.1"}
            assert filter_interest(await join_and_read_interest(peer, allowed), b"X") == allowed
            await reload(server, build_permissions_config('import: ["b.>", "c.>"]'))
            # nats-server omits the queue weight.
            received: set[bytes] = set()
            with trio.fail_after(10):
                while (
                    not {b"RS- X a.1", b"RS+ X c.1"} <= received
                    or not parse_infos(received)
                    or not filter_interest(received, b"c.2")
                ):
                    received.add(await peer.line())
            assert filter_interest(received, b"X") - filter_interest(received, b"c.2") == {b"RS- X a.1", b"RS+ X c.1"}
            assert all(line.startswith(b"RS+ X c.2 q") for line in filter_interest(received, b"c.2"))
            assert [info["import"] for info in parse_infos(received)] == [{"allow": ["b.>", "c.>"]}]
            await reload(server, cluster_config() + USERS)
            await read_until_line(peer, b"RS+ X a.1")
            await client.send(b"SUB d.1 9\r\n")
            await read_until_line(peer, b"RS+ X d.1")


async def test_export_change_drops_remote_interest(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config=cluster_config() + USERS) as server:
        client = await login(server)
        async with route_peer(server) as peer:
            await peer.handshake(proto=1)
            await peer.send(b"RS+ X a.1\r\nRS+ X b.1\r\nRS+ X b.* q 2\r\n")
            await peer.read_until_pong()
            await reload(server, build_permissions_config('export: "a.>"'))
            await wait_for_info(peer, export={"allow": ["a.>"]})
            await client.send(b"PUB b.1 1\r\nb\r\nPUB a.1 1\r\na\r\n")
            line, payload = await peer.message()
            assert (line, payload) == (b"RMSG X a.1 1", b"a")
            # The peer must resend its interest after it receives the wider permissions.
            await reload(server, build_permissions_config('export: ["a.>", "b.>"]'))
            await wait_for_info(peer, export={"allow": ["a.>", "b.>"]})
            await peer.send(b"RS+ X b.1\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB b.1 1\r\nb\r\n")
            assert (await peer.message())[0] == b"RMSG X b.1 1"


async def test_export_deny_filters_wildcard_interest(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config=cluster_config() + USERS) as server:
        client = await login(server)
        async with route_peer(server) as peer:
            await peer.handshake(proto=1)
            await peer.send(b"RS+ X out.>\r\n")
            await peer.read_until_pong()
            await client.send(b"PUB out.secret 1\r\ns\r\n")
            assert (await peer.message())[0] == b"RMSG X out.secret 1"
            await reload(server, build_permissions_config('export: { deny: "out.secret" }'))
            await wait_for_info(peer, export={"deny": ["out.secret"]})
            await client.send(b"PUB out.secret 1\r\ns\r\nPUB out.a 1\r\na\r\n")
            assert (await peer.message())[0] == b"RMSG X out.a 1"
            if server_kind is ServerKind.NATSFLEET:  # nats-server keeps the deny rule until reconnect.
                await reload(server, cluster_config() + USERS)
                while not (await peer.line()).startswith(b"INFO "):
                    pass
                await client.send(b"PUB out.secret 1\r\ns\r\n")
                assert (await peer.message())[0] == b"RMSG X out.secret 1"


async def test_wider_peer_export_resends_interest(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config=cluster_config() + USERS) as server:
        client = await login(server)
        await client.subscribe("a.1")
        await client.subscribe("b.1", sid="2")
        await client.ping_pong()
        async with route_peer(server) as peer:
            await peer.handshake(proto=1, export={"allow": ["a.>"]})
            await peer.read_until_pong()
            await peer.announce(proto=1, export={"allow": ["a.>", "b.>"]})
            await read_until_line(peer, b"RS+ X b.1")


@pytest.mark.parametrize("hashed", [False, True], ids=["plain", "hashed"])
async def test_password_change_closes_routes(server_kind: ServerKind, hashed: bool) -> None:
    # bcrypt of "new"
    password = '"$2b$04$dpoygFuFYbcgD/LdXrvD/ev06CXpZApKyUYMK2oBcgTTn4TBDpw6a"' if hashed else "new"
    async with running_server(
        server_kind, config=cluster_config(more="authorization { user: r, password: old }")
    ) as server:
        async with route_peer(server) as peer:
            await peer.send(b'CONNECT {"cluster":"C","user":"r","pass":"old"}\r\n')
            await peer.announce()
            assert await peer.is_accepted()
            await reload(server, cluster_config(more="authorization { user: r, password: old, timeout: 3 }"))
            assert await peer.is_accepted()
            await reload(server, cluster_config(more=f"authorization {{ user: r, password: {password} }}"))
            assert (await peer.read_until_closed())[-1] == VIOLATION
        async with route_peer(server) as peer:
            await peer.send(b'CONNECT {"cluster":"C","user":"r","pass":"old"}\r\n')
            assert (await peer.read_until_closed())[-1] == VIOLATION
        await reload(server, cluster_config())

        async def is_open() -> bool:
            async with route_peer(server) as peer:
                return "auth_required" not in peer.info

        await eventually(is_open)
        async with route_peer(server) as peer:
            await peer.handshake(proto=1)


def build_unpooled_config(*ports: int) -> str:
    return cluster_config(routes=ports, more="pool_size: -1")


async def test_add_and_remove_routes(server_kind: ServerKind) -> None:
    async with AsyncExitStack() as stack:
        listeners = [fake_route_listener(name, proto=1) for name in ("ONE", "TWO")]
        one, two = [await stack.enter_async_context(listener) for listener in listeners]
        server = await stack.enter_async_context(
            running_server(server_kind, config=build_unpooled_config(one.port), monitoring=True)
        )
        first = await one.next()
        await reload(server, build_unpooled_config(one.port, two.port))
        second = await two.next()
        assert await first.is_accepted()
        await reload(server, build_unpooled_config(two.port))
        assert not [line for line in await first.read_until_closed() if line.startswith(b"-ERR")]
        assert await second.is_accepted()
        assert await one.accept_all_within(2.5) == [], "a removed route must not reconnect"
        assert f"Removed route nats://127.0.0.1:{one.port}" in server.log_text()
        assert "Router connection closed: Route Removed" in server.log_text()
        cluster = (await get(server, "/varz")).json()["cluster"]
        assert cluster["urls"] == [f"127.0.0.1:{two.port}"]


@pytest.mark.parametrize(
    ("before", "after", "is_closed"),
    [
        ("accept", "s2_fast", True),
        ("s2_fast", "s2_best", False),
        ("s2_fast", "s2_auto", False),
        ("s2_fast", "off", True),
        ("s2_fast", "accept", True),
        ("off", "accept", True),
    ],
)
async def test_compression_change_reconnects_only_if_needed(
    server_kind: ServerKind, before: str, after: str, is_closed: bool
) -> None:
    config = cluster_config(more=f"compression: {before}") + USERS
    async with running_server(server_kind, config=config, monitoring=True) as server, route_peer(server) as peer:
        await peer.negotiate("accept")
        if before.startswith("s2"):
            peer.enable_compression()
            assert (await peer.line()).startswith(b"INFO ")
            await peer.announce(compression="accept")
        assert await peer.is_accepted()
        await reload(server, cluster_config(more=f"compression: {after}") + USERS)
        if is_closed:
            assert b"-ERR" not in b"".join(await peer.read_until_closed())
        else:
            assert await peer.is_accepted()
            [row] = (await get(server, "/routez")).json()["routes"]
            assert row["compression"] == {"s2_auto": "s2_uncompressed"}.get(after, after)


async def test_peer_without_compression_stays_connected(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=cluster_config()) as server, route_peer(server) as peer:
        await peer.handshake(proto=1)
        await reload(server, cluster_config(more="compression: s2_fast"))
        assert await peer.is_accepted()


async def test_cluster_rename_keeps_routes(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=cluster_config()) as server, route_peer(server) as peer:
        await peer.handshake(proto=1)
        await reload(server, cluster_config(name="D"))
        # In natsfleet, the router applies the configuration after the supervisor has read it.
        await eventually(lambda: "Cluster name updated to D" in server.log_text(), what="the new cluster name")
        assert await peer.is_accepted()
        async with route_peer(server) as other:
            assert other.info["cluster"] == "D"
            await other.send(b'CONNECT {"cluster":"C"}\r\n')
            assert b"".join(await other.read_until_closed()).endswith(b'cluster name "C" does not match "D"\'')
        async with route_peer(server) as another:
            await another.join("NEWCOMER", cluster="D")
            assert await peer.is_accepted()
        await reload(server, cluster_config(name=""))
        async with route_peer(server) as other:
            assert other.info["cluster"] == "D", "the configured name must be kept"


async def test_ping_settings_apply_to_existing_routes(server_kind: ServerKind) -> None:
    first = cluster_config(more='ping_interval: "300ms", ping_max: 100')
    async with running_server(server_kind, config=first) as server, route_peer(server) as peer:
        await peer.handshake(proto=1)
        peer.answers_pings = False
        await reload(server, cluster_config(more='ping_interval: "300ms", ping_max: 1'))
        assert (await peer.read_until_closed())[-1] == b"-ERR 'Stale Connection'"


EXPORTS = """
accounts {
    X { users: [{user: x, password: x}], %s }
    P { users: [{user: p, password: p}], %s }
}
"""


async def test_account_import_change_updates_interest(server_kind: ServerKind, login: Dial) -> None:
    """A subscription creates interest in both accounts for as long as the import is configured."""
    block = cluster_config()
    without = block + EXPORTS % ("exports: [{stream: s.>}]", "")
    imported = block + EXPORTS % ("exports: [{stream: s.>}]", "imports: [{stream: {account: X, subject: s.>}}]")
    async with running_server(server_kind, config=without) as server, route_peer(server) as peer:
        client = await login(server, user="p", **{"pass": "p"})
        await client.subscribe("s.1")
        await client.send(b"SUB s.2 q 7\r\n")
        await client.ping_pong()
        initial = await join_and_read_interest(peer, {b"RS+ P s.1", b"RS+ P s.2 q 1"})
        assert not [line for line in initial if line.startswith(b"RS+ X s.")]
        await reload(server, imported)
        expected = {b"RS+ X s.1", b"RS+ X s.2 q 1"}
        with trio.fail_after(10):
            while expected:
                expected.discard(await peer.line())
        await peer.send(b"RMSG X s.1 4\r\nhere\r\n")
        await client.expect(b"MSG s.1 1 4\r\nhere\r\n")
        await reload(server, without)
        # nats-server does not withdraw the stale interest.
        unsubs = {b"RS- X s.1", b"RS- X s.2 q"} if server_kind is ServerKind.NATSFLEET else set()
        with trio.fail_after(10):
            while unsubs:
                unsubs.discard(await peer.line())
        await peer.send(b"RMSG X s.1 4\r\nlost\r\nRMSG P s.1 4\r\nkept\r\n")
        await client.expect(b"MSG s.1 1 4\r\nkept\r\n")


async def test_reload_is_applied_before_it_is_logged(server_kind: ServerKind, dial: Dial) -> None:
    def config(password: int) -> str:
        return f'authorization {{ user: u, password: "{password}" }}\n'

    async with running_server(server_kind, config=config(0)) as server:
        for password in range(1, 16):
            await reload(server, config(password))
            client = await dial(server)
            await client.connect(user="u", **{"pass": str(password)})
