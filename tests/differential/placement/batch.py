"""Executes a batch of runs at the same time on one cluster, each with a stream of its own."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from tests.cluster.jetstream.test_placement import ACCOUNTS
from tests.differential import tiering
from tests.differential.placement.generation import Event, draw_events, draw_steps
from tests.differential.placement.requests import Requester, requester
from tests.differential.placement.stream_run import Outcome, StreamRun
from tests.kit.eventually import pace
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.servers import ServerKind

CALM_AFTER_S = 12.0
"""How long a server may take to notice that a node has stopped or returned, and to elect the leaders."""
ROUND_S = 1.0


@dataclass
class Result:
    """What one kind of server has made of a run."""

    outcomes: list[Outcome] = field(default_factory=list)
    history: list[str] = field(default_factory=list)
    number: int | None = None
    """The update that is in force at the end."""
    failure: str = ""


async def run_batch(
    directory: Path, kind: ServerKind, *, nodes: int, seeds: range, calm_after_s: float = CALM_AFTER_S
) -> dict[int, Result]:
    """Return the result of each seed. The first seed also draws the events."""
    tags = {f"n{number}": f'"n{number}"' for number in range(1, nodes + 1)}
    has_tier = tiering.is_on() and kind is ServerKind.NATSFLEET
    config = tiering.add_tier_to_node(ACCOUNTS, directory) if has_tier else ACCOUNTS
    async with (
        jetstream_cluster(directory, count=nodes, kind=kind, more=config, tags=tags, monitoring=has_tier) as cluster,
        requester(cluster.servers["n1"], "a") as js,
        requester(cluster.servers["n1"], "sys") as system,
    ):
        batch = _Batch(cluster, js, system, seeds)
        await batch.run(draw_events(seeds[0], nodes), calm_after_s)
        if has_tier:
            assert await tiering.count_reads(cluster.servers.values()) > 0, "no message was read from the tier"
        return batch.results


class _Batch:
    def __init__(self, cluster: JetStreamCluster, js: Requester, system: Requester, seeds: range) -> None:
        self._cluster = cluster
        self._system = system
        self._runs = {seed: StreamRun(f"S{seed}", cluster, js) for seed in seeds}
        self._steps = {seed: draw_steps(seed, len(cluster.names)) for seed in seeds}
        self._calm_at_s = 0.0
        self.results = {seed: Result(history=run.history) for seed, run in self._runs.items()}

    async def run(self, events: list[Event], calm_after_s: float) -> None:
        await self._for_each(lambda seed: self._runs[seed].create(self._steps[seed][0]))
        for at, event in enumerate(events, 1):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(pace, ROUND_S, why="a round has a minimum length"))
                if event.kind:
                    self._calm_at_s = trio.current_time() + calm_after_s
                    nursery.start_soon(self._cause, event)
                elif at % 3 == 0:
                    await pace(self._calm_at_s - trio.current_time(), why="the servers notice the last event")
                await self._for_each(lambda seed, at=at: self._step(seed, at))
        if down := self._list_down():
            await self._cluster.start(*down)
        await self._for_each(self._check)

    async def _for_each(self, action: Callable[[int], Awaitable[None]]) -> None:
        """A run ends at its first failure."""

        async def attempt(seed: int) -> None:
            try:
                await action(seed)
            except* AssertionError as failures:
                self.results[seed].failure = str(failures.exceptions[0])

        async with trio.open_nursery() as nursery:
            for seed in self._runs:
                if not self.results[seed].failure:
                    nursery.start_soon(attempt, seed)

    async def _step(self, seed: int, at: int) -> None:
        is_calm = trio.current_time() >= self._calm_at_s
        outcome = await self._runs[seed].apply(self._steps[seed][at])
        self.results[seed].outcomes.append(outcome if is_calm else outcome._replace(situation=None))

    async def _check(self, seed: int) -> None:
        self.results[seed].number = await self._runs[seed].check()

    def _list_down(self) -> list[str]:
        return [name for name in self._cluster.names if name not in self._cluster.servers]

    async def _cause(self, event: Event) -> None:
        for run in self._runs.values():
            run.history.append(f"{event}, down: {self._list_down()}")
        if event.kind == "evacuate":
            await self._system.api("SERVER.EVACUATE", peer=event.node)
        elif event.kind == "meta step down":
            await self._system.api("META.LEADER.STEPDOWN")
        elif down := self._list_down():
            await self._cluster.start(*down)
        elif event.kind == "kill":
            await self._cluster.kill(event.node)
        else:
            await self._cluster.stop(event.node)
