"""Compares a topology's deliveries between nats-server and natsfleet, and shrinks it if they differ."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from typing import NamedTuple

from msgspec.structs import replace

from tests.differential.topologies.accepted import accepted_reason
from tests.differential.topologies.generation import simplifications
from tests.differential.topologies.model import Topology
from tests.differential.topologies.network import Event, Network, ReferenceStartError, running_networks

ROUNDS_MAX = 12
"""Interest needs a few rounds to propagate, and the choice of a queue member can keep rounds from ever agreeing."""


class Difference(NamedTuple):
    """An event that occurred `actual` times, and on nats-server `expected` times. `reason` is set if that is accepted."""

    is_after_cut: bool
    event: Event
    expected: int
    actual: int
    reason: str

    def __str__(self) -> str:
        when = " after the cut" if self.is_after_cut else ""
        return f"{' '.join(self.event)}{when}: {self.actual} times, on nats-server {self.expected} {self.reason}"


class Result(NamedTuple):
    events: int
    differences: list[Difference]

    @property
    def faults(self) -> list[Difference]:
        return [difference for difference in self.differences if not difference.reason]


async def compare(topology: Topology) -> Result:
    """Run the topology twice at once, and probe both runs until they agree in two rounds in a row."""
    # nats-server can refuse a valid login after it has loaded that account twice at once.
    try:
        return await _compare(topology)
    except* ReferenceStartError:
        print("nats-server failed to start a topology, so the topology runs once more", file=sys.stderr, flush=True)
    return await _compare(topology)


async def _compare(topology: Topology) -> Result:
    everything = tuple(server for cluster in topology.clusters for server in cluster.servers)
    # With a cache resolver, nats-server sometimes loses a gateway's interest in an account that it has yet to fetch.
    resolver = "memory" if topology.resolver == "cache" else topology.resolver
    reference = replace(topology, nats_servers=everything, resolver=resolver)
    async with running_networks(reference, topology) as (oracle, tested):
        result = await _compare_rounds(topology, oracle, tested, is_after_cut=False)
        if topology.cut is None or result.faults:
            return result
        await asyncio.gather(oracle.cut_and_restore(), tested.cut_and_restore())
        later = await _compare_rounds(topology, oracle, tested, is_after_cut=True)
        return Result(result.events + later.events, result.differences + later.differences)


async def _compare_rounds(topology: Topology, oracle: Network, tested: Network, *, is_after_cut: bool) -> Result:
    for number in range(ROUNDS_MAX):
        await asyncio.gather(oracle.probe(), tested.probe())
        latest = {tuple(sorted(events)) for events in (*oracle.rounds[-2:], *tested.rounds[-2:])}
        if number and len(latest) == 1:
            return Result(len(oracle.rounds[-1]), [])
    expected, actual = (list(map(Counter, network.rounds[-ROUNDS_MAX + 3 : -1])) for network in (oracle, tested))
    differences = []
    for event in sorted({event for counts in (*expected, *actual) for event in counts}):
        wanted, seen = ({counts[event] for counts in rounds} for rounds in (expected, actual))
        if unexpected := seen - wanted:
            reason = accepted_reason(topology, event, expected=wanted, actual=seen)
            differences.append(Difference(is_after_cut, event, max(wanted), min(unexpected), reason))
    return Result(len(oracle.rounds[-1]), differences)


async def shrink(topology: Topology, fault: Difference) -> Topology:
    """Remove parts of a topology for as long as the same request differs in the same direction."""

    def signature(difference: Difference) -> tuple:
        return (*difference.event[:3], difference.actual < difference.expected)

    async def differs(candidate: Topology) -> bool:
        return signature(fault) in map(signature, (await compare(candidate)).faults)

    involved = {fault.event.publisher, fault.event.receiver.partition("/")[0]}
    pair = replace(topology, clients=tuple(client for client in topology.clients if client.name in involved))
    topology = pair if await differs(pair) else topology
    at = 0
    while at < len(candidates := simplifications(topology)):
        if await differs(candidates[at]):
            topology = candidates[at]
        else:
            at += 1
    return topology
