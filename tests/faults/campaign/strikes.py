"""What is done to nodes: killed or paused, one, a minority, a majority or all of them; and healed again."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

import trio

from tests.faults.campaign.ledger import Ledger
from tests.faults.campaign.publishers import goes_on
from tests.kit.eventually import eventually
from tests.kit.servers import Server, ServerFailed
from tests.kit.stream_clusters import StreamCluster

MORE = 2_000
"""Acknowledgements between two strikes."""
AWAY_S = 1.5
"""How long nodes are away, unless the others go on so long that it is enough."""
SHARES = ("one", "minority", "majority", "all")


def victims(names: list[str], dice: random.Random) -> Iterator[tuple[str, ...]]:
    """Which nodes are struck, again and again: every share has its turn."""
    sizes = {"one": 1, "minority": (len(names) - 1) // 2, "majority": len(names) // 2 + 1, "all": len(names)}
    while True:
        for share in dice.sample(SHARES, len(SHARES)):
            yield tuple(dice.sample(names, sizes[share]))


async def _away(ledger: Ledger) -> None:
    with trio.move_on_after(AWAY_S):
        await goes_on(ledger, by=MORE, after="a strike")


async def kill(cluster: StreamCluster, names: tuple[str, ...], ledger: Ledger) -> None:
    """Kills these nodes at once, and starts them again when the others have gone on for a while."""
    await cluster.kill(*names)
    for name in names:
        if name in cluster.power:
            cluster.power[name].fail()
    await _away(ledger)
    await cluster.start(*names)


async def pause(cluster: StreamCluster, names: tuple[str, ...], ledger: Ledger) -> None:
    """Has these nodes stand still while the others go on for a while."""
    cluster.pause(*names)
    try:
        await _away(ledger)
    finally:
        cluster.resume(*names)


async def kill_router(cluster: StreamCluster, names: tuple[str, ...], ledger: Ledger) -> None:
    """Kills only the routers of these nodes. Their supervisors restart them, and the jetstream_nodes reconnect."""
    for name in names:
        router = await eventually(partial(_running_router, cluster.servers[name]), what=f"the router of {name}")
        os.kill(router, signal.SIGKILL)
    await _away(ledger)


def _running_router(server: Server) -> int:
    with suppress(ServerFailed):
        return server.role_pid("nf-router")
    return 0


Act = Callable[[StreamCluster, tuple[str, ...], Ledger], Awaitable[None]]


async def strike(
    cluster: StreamCluster, ledger: Ledger, *, cycles: int, seed: int, acts: Sequence[Act] = (kill, kill, pause)
) -> None:
    """So many strikes, most of them deadly; after each one everything goes on."""
    dice = random.Random(seed)
    for names in (names for _, names in zip(range(cycles), victims(cluster.names, dice), strict=False)):
        act = dice.choice(acts)
        await act(cluster, names, ledger)
        await goes_on(ledger, by=MORE, after=f"{act.__name__} of {names}")
