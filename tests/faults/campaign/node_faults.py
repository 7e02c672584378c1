"""Kills or pauses one node, a minority, a majority or all nodes, and then restores them."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

import trio

from tests.faults.campaign.ledger import Ledger
from tests.faults.campaign.publishers import wait_for_acks
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import Server, ServerError

ACKS_BETWEEN_FAULTS = 2_000
OUTAGE_S = 1.5
"""Maximum length of an outage. It ends earlier if the remaining nodes acknowledge enough messages."""
SCOPES = ("one", "minority", "majority", "all")


def choose_victims(names: list[str], rng: random.Random) -> Iterator[tuple[str, ...]]:
    """Yield random sets of nodes forever, cycling through all scopes."""
    sizes = {"one": 1, "minority": (len(names) - 1) // 2, "majority": len(names) // 2 + 1, "all": len(names)}
    while True:
        for scope in rng.sample(SCOPES, len(SCOPES)):
            yield tuple(rng.sample(names, sizes[scope]))


async def _wait_out_outage(ledger: Ledger) -> None:
    with trio.move_on_after(OUTAGE_S):
        await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="a fault")


async def kill(cluster: JetStreamCluster, names: tuple[str, ...], ledger: Ledger) -> None:
    """Kill these nodes simultaneously and restart them after the outage."""
    await cluster.kill(*names)
    for name in names:
        if name in cluster.power:
            cluster.power[name].cut_power()
    await _wait_out_outage(ledger)
    await cluster.start(*names)


async def pause(cluster: JetStreamCluster, names: tuple[str, ...], ledger: Ledger) -> None:
    """Pause these nodes for the length of an outage."""
    cluster.pause(*names)
    try:
        await _wait_out_outage(ledger)
    finally:
        cluster.resume(*names)


async def kill_router(cluster: JetStreamCluster, names: tuple[str, ...], ledger: Ledger) -> None:
    """Kill only the routers of these nodes. Their supervisors restart them, and the JetStream roles reconnect."""
    for name in names:
        router = await eventually(partial(_running_router, cluster.servers[name]), what=f"the router of {name}")
        os.kill(router, signal.SIGKILL)
    await _wait_out_outage(ledger)


def _running_router(server: Server) -> int:
    with suppress(ServerError):
        return server.role_pid("nf-router")
    return 0


Fault = Callable[[JetStreamCluster, tuple[str, ...], Ledger], Awaitable[None]]


async def inject_faults(
    cluster: JetStreamCluster, ledger: Ledger, *, cycles: int, seed: int, faults: Sequence[Fault] = (kill, kill, pause)
) -> None:
    """Inject `cycles` random faults, and wait for publishing to resume after each one."""
    rng = random.Random(seed)
    for names in (names for _, names in zip(range(cycles), choose_victims(cluster.names, rng), strict=False)):
        fault = rng.choice(faults)
        await fault(cluster, names, ledger)
        await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after=f"{fault.__name__} of {names}")
