"""Start clusters that mix natsfleet and nats-server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import trio

from natsfleet.testing.configuration import format_cluster_block
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

JOIN_TIMEOUT_S = 15.0
PROBE_INTERVAL_S = 0.05
DRAIN_TIMEOUT_S = 2.0
"""How long to wait before publishing another probe, once the first has arrived.

Until then `PROBE_INTERVAL_S` applies.
"""

PAIRS = [
    (ServerKind.NATSFLEET, ServerKind.NATSFLEET),
    (ServerKind.NATSFLEET, ServerKind.NATS_SERVER),
    (ServerKind.NATS_SERVER, ServerKind.NATSFLEET),
]
"""Server kinds as (seed, joiner). The joiner dials the seed."""


def pair_name(pair: object) -> str:
    """Return `seed-joiner` as a test ID."""
    assert isinstance(pair, tuple)
    return "-".join(kind.value for kind in pair)


def cluster_config(
    *, name: str = "C", routes: tuple[int, ...] = (), more: str = "", listen: str = "127.0.0.1:-1"
) -> str:
    """Return a `cluster` block that listens on a free port and has routes to the given ports."""
    return format_cluster_block(name=name, listen=listen, routes=[f"127.0.0.1:{port}" for port in routes], more=more)


@asynccontextmanager
async def clustered_pair(
    kinds: tuple[ServerKind, ServerKind],
    *,
    config: str = "",
    more: str = "",
    joiner_more: str | None = None,
    **options: Any,
) -> AsyncIterator[tuple[Server, Server]]:
    """Run a seed server and a second server with a route to it. `config` is added to both at the top level.

    `more` is added to both `cluster` blocks; `joiner_more`, if given, replaces it for the joiner.
    """
    async with AsyncExitStack() as stack:
        first = running_server(kinds[0], config=cluster_config(more=more) + config, **options)
        seed = await stack.enter_async_context(first)
        routes = (seed.port("cluster"),)
        joined = cluster_config(routes=routes, more=more if joiner_more is None else joiner_more) + config
        yield seed, await stack.enter_async_context(running_server(kinds[1], config=joined, **options))


async def wait_for_delivery(
    publisher: RawClient,
    subscriber: RawClient,
    subject: str,
    *,
    within_s: float = JOIN_TIMEOUT_S,
    imported_as: str = "",
) -> None:
    """Publish probes on `subject` until the subscriber receives one, then drain the subscriber.

    This waits for the latest probe, so everything that the publisher sent earlier has arrived too.
    `imported_as` is the subject in the subscriber's account, if it differs.
    """
    local_subject = imported_as or subject
    await subscriber.subscribe(local_subject, sid="9999")
    number, wait_s = 0, PROBE_INTERVAL_S
    with trio.fail_after(within_s):
        received = False
        while not received:
            number += 1
            await publisher.publish(subject, b"%d" % number)
            try:
                while not received:
                    message = await subscriber.expect_message(within_s=wait_s)
                    wait_s = DRAIN_TIMEOUT_S
                    received = (message.subject, message.payload) == (local_subject, b"%d" % number)
            except AssertionError:
                continue  # interest has not propagated yet
    await subscriber.send(b"UNSUB 9999\r\nPING\r\n")
    while (item := await subscriber.next_item()) != b"PONG\r\n":
        assert item, "the server closed the connection"


@asynccontextmanager
async def connected_client(server: Server, **options: Any) -> AsyncIterator[RawClient]:
    """Yield a client that has completed the CONNECT handshake."""
    async with raw_client(server) as client:
        yield await client.connect(**options)
