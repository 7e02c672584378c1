"""The gateway protocol between natsfleet and nats-server, observed through a proxy.

Current servers no longer send some legacy operations, so the proxy injects them or strips the fields that advertise
newer features.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tests.kit.clusters import PAIRS, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.wiretap import Edit, Side, Wiretap, drop_lines, override_fields, pass_through, wiretap

Kinds = tuple[ServerKind, ServerKind]
DIALLER, LISTENER = Side.DIALER, Side.LISTENER
X = "X { users: [{user: x, password: x}] }"
ACCOUNTS = f"accounts {{ {X} }}\nno_auth_user: x\n"
MORE_ACCOUNTS = f"accounts {{ {X}, OWN {{ users: [{{user: own, password: own}}] }} }}\nno_auth_user: x\n"

pairs = pytest.mark.parametrize("kinds", [*PAIRS, (ServerKind.NATS_SERVER, ServerKind.NATS_SERVER)], ids=pair_name)
"""(accepting, soliciting) server kinds. The nats-server pair validates the expectations."""


@asynccontextmanager
async def tapped_clusters(
    kinds: Kinds, *, edit: Edit = pass_through, dialler: str = ACCOUNTS
) -> AsyncIterator[tuple[Server, Server, Wiretap]]:
    """Run one server each in clusters GA and GB. GB connects to GA through the proxy."""
    async with (
        running_server(kinds[0], config=gateway_config() + ACCOUNTS) as one,
        wiretap(await gateway_port(one), edit=edit) as wire,
        running_server(kinds[1], config=gateway_config(name="GB", remotes={"GA": wire.port}) + dialler) as other,
    ):
        yield one, other, wire


@pairs
async def test_connect_without_gateway_name_is_rejected(kinds: Kinds) -> None:
    async with tapped_clusters(kinds, edit=override_fields(b"CONNECT", DIALLER, gateway=None)) as (_, _, wire):
        assert await wire.wait_for_line(LISTENER, b"-ERR") == b"-ERR 'attempted to connect to gateway port'"
        await wire.wait_closed()


@pairs
async def test_interest_in_wrong_direction_forces_reconnect(kinds: Kinds) -> None:
    async with (
        tapped_clusters(kinds) as (one, other, wire),
        connected_client(one) as local,
        connected_client(other) as remote,
    ):
        await wait_for_delivery(remote, local, "before")
        await wire.connections[0].send_as(DIALLER, b"RS+ X a\r\n")
        await wire.wait_closed()
        assert wire.lines(LISTENER, b"-ERR") == []
        await wait_for_delivery(remote, local, "after")


def force_optimistic_mode(side: Side, line: bytes) -> bytes | None:
    """Hide the accepting server's interest-only mode, so that its peer sends everything until it signals no interest."""
    return drop_lines(b"INFO", LISTENER, if_field="gateway_cmd")(side, line) and _WITHOUT_MODE(side, line)


_WITHOUT_MODE = override_fields(b"INFO", LISTENER, gateway_iom=None)


CLIENT_OPTIONS = {"headers": True, "no_responders": True}


@pairs
async def test_unknown_account_is_unsubscribed_once(kinds: Kinds) -> None:
    async with (
        tapped_clusters(kinds, edit=force_optimistic_mode, dialler=MORE_ACCOUNTS) as (_, other, wire),
        connected_client(other, user="own", **{"pass": "own"}, **CLIENT_OPTIONS) as client,
    ):
        await publish_until_forwarded(client, wire, b"RMSG OWN a ")
        assert await wire.wait_for_line(LISTENER, b"A-") == b"A- OWN"
        await wait_for_no_responders(client, "a")
        sent = len(wire.lines(DIALLER, b"RMSG OWN"))
        await wait_for_no_responders(client, "a")
        assert len(wire.lines(DIALLER, b"RMSG OWN")) == sent and wire.lines(LISTENER, b"A-") == [b"A- OWN"]


@pairs
async def test_optimistic_mode_forwards_until_no_interest(kinds: Kinds) -> None:
    async with (
        tapped_clusters(kinds, edit=force_optimistic_mode) as (one, other, wire),
        connected_client(one) as local,
        connected_client(other, **CLIENT_OPTIONS) as client,
    ):
        # There is no subscriber, but no 503 either: in optimistic mode the remote cluster may have one.
        await publish_until_forwarded(client, wire, b"RMSG X a ")
        assert not await has_no_responders(client, "a")
        [session] = wire.connections
        for remove_interest, add_interest in ((b"RS- X a\r\n", b"RS+ X a\r\n"), (b"A- X\r\n", b"A+ X\r\n")):
            await session.send_as(LISTENER, remove_interest)
            await wait_for_no_responders(client, "a")
            await session.send_as(LISTENER, add_interest)
            await eventually(lambda: is_forwarded(client, "a"), what="requests to be forwarded again")
        await session.send_as(LISTENER, b"RS- X b\r\n")
        await wait_for_no_responders(client, "b")
        await wait_for_delivery(client, local, "b")


async def publish_until_forwarded(client: RawClient, wire: Wiretap, start: bytes) -> None:
    """Publish until the proxy sees the message, since the gateway may not be connected yet."""

    async def sent() -> bool:
        await has_no_responders(client, start.split()[2].decode())
        return bool(wire.lines(DIALLER, start))

    await eventually(sent, what=f"{start!r}")


async def has_no_responders(client: RawClient, subject: str) -> bool:
    """Return whether a request gets an immediate 503."""
    await client.subscribe("refused", sid="50")
    await client.send(f"PUB {subject} refused 1\r\n?\r\nUNSUB 50\r\nPING\r\n".encode())
    items = []
    while (item := await client.next_item()) != b"PONG\r\n":
        assert item, "the server closed the connection"
        items.append(item)
    return any(b" 503" in item for item in items)


async def is_forwarded(client: RawClient, subject: str) -> bool:
    return not await has_no_responders(client, subject)


async def wait_for_no_responders(client: RawClient, subject: str) -> None:
    await eventually(lambda: has_no_responders(client, subject), what="a no-responders reply")
