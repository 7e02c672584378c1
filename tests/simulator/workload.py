"""Plays a script on a cluster, while clients publish and consume."""

from __future__ import annotations

import random

import trio

from tests.faults.history.checker import check
from tests.faults.history.clients import Client, Recorder
from tests.faults.history.records import Publish
from tests.faults.history.report import describe
from tests.faults.history.runs import summarize
from tests.faults.history.streams import STREAMS, list_subjects
from tests.kit.eventually import every, pace
from tests.simulator.actions import ACTIONS, convert_arguments
from tests.simulator.changes import Changes
from tests.simulator.cluster import Cluster
from tests.simulator.faults import Faults, OverlapError
from tests.simulator.ledger import LEDGER, Ledger
from tests.simulator.recovery import Recovery
from tests.simulator.scripts import CHECK, Script, Step

PUBLISH_INTERVAL_S = 0.2


class Workload:
    def __init__(self, cluster: Cluster, script: Script) -> None:
        self._cluster, self._script, self._rng = cluster, script, random.Random(f"workload {script.seed}")
        self._recorder = recorder = Recorder()
        self._clients = {name: Client(cluster, name, recorder) for name in cluster.servers}
        self._ledger = Ledger(cluster, recorder)
        self._recovery = Recovery(cluster, self._clients, self._ledger)
        self._owners = {Faults: Faults(cluster, recorder), Changes: Changes(cluster, self._clients, self._ledger)}

    async def play(self, background: trio.Nursery) -> None:
        """Return after the last check, or after the first that shows a failure."""
        for node in self._cluster.servers.values():
            node.start()
        for client in self._clients.values():
            background.start_soon(client.run)
        await self._recovery.create_ledger(self._draw_node())
        background.start_soon(self._ledger.consume, self._draw_node())
        background.start_soon(self._publish_steadily)
        steps = iter([Step(0, CHECK), *self._script.steps, Step(0, CHECK)])
        for first in steps:
            async with trio.open_nursery() as running:
                step = first
                while step.action != CHECK:
                    await pace(step.delay_s, why="the step is not due")
                    running.start_soon(self._perform, step)
                    step = next(steps)
            await pace(step.delay_s, why="the step is not due")
            self._cluster.log.write("script", CHECK)
            await self._recovery.check(self._draw_node())
            self._cluster.log.write("script", f"ended: {CHECK}")
            if self.list_failures():
                return

    def list_failures(self) -> list[str]:
        history = self._recorder.history
        return [*(describe(finding, history) for finding in check(history)), *self._ledger.list_failures()]

    def summarize(self) -> str:
        return summarize(self._recorder.history)

    async def _perform(self, step: Step) -> None:
        action, log = ACTIONS[step.action], self._cluster.log
        text = " ".join([step.action, *step.arguments])
        log.write("script", text)
        try:
            await action.method(self._owners[action.owner], *convert_arguments(step, self._cluster.servers))
        except OverlapError as error:
            log.write("script", f"left out: {text}, because {error}")
        else:
            log.write("script", f"ended: {text}")

    async def _publish_steadily(self) -> None:
        async for _ in every(PUBLISH_INTERVAL_S):
            stream = self._rng.choice([*STREAMS, LEDGER, LEDGER])
            await self._clients[self._draw_node()].send(stream, Publish(self._rng.choice(list_subjects(stream))))

    def _draw_node(self) -> str:
        return self._rng.choice(list(self._clients))
