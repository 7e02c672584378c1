"""Injects one fault for the duration of a block, and enters it in the history."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress

from tests.faults.history.clients import Recorder
from tests.faults.history.records import Fault, FaultKind, Stream, Vacancy
from tests.faults.history.streams import NODES, STREAMS
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster

CLOCK_STEP_S = 365 * 86400
_PAUSED_PROCESS = {FaultKind.PAUSE_ROUTER: "nf-router", FaultKind.PAUSE_JETSTREAM: "nf-jetstream"}


def list_nodes_from(node: str) -> list[str]:
    """Return all nodes in their cyclic order, starting with this one."""
    first = NODES.index(node)
    return [*NODES[first:], *NODES[:first]]


class Injector:
    def __init__(self, cluster: JetStreamCluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder

    async def find_leader(self, stream: Stream, *, via: str) -> str:
        """Return the stream's leader, or an empty string if the request fails."""
        async with self._cluster.client(via) as js:
            return (await js.try_api(f"STREAM.INFO.{stream.name}")).get("cluster", {}).get("leader", "")

    @asynccontextmanager
    async def inject(self, kind: FaultKind, node: str) -> AsyncIterator[None]:
        cluster = self._cluster
        match kind:
            case FaultKind.PAUSE:
                cluster.pause(node)
                with self._recorded(kind, node):
                    yield
                cluster.resume(node)
            case FaultKind.PAUSE_ROUTER | FaultKind.PAUSE_JETSTREAM:
                pid = await eventually(lambda: cluster.servers[node].find_role_pid(_PAUSED_PROCESS[kind]))
                os.kill(pid, signal.SIGSTOP)
                with self._recorded(kind, node):
                    yield
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)
            case FaultKind.KILL:
                await cluster.kill(node)
                with self._recorded(kind, node):
                    yield
                await cluster.start(node)
            case FaultKind.ELECTION:
                async with self._delayed_election(node):
                    yield
            case FaultKind.CUT:
                cluster.networks.isolate(node)
                with self._recorded(kind, node):
                    yield
                cluster.networks.heal()
            case FaultKind.CLOCK_FORWARD | FaultKind.CLOCK_BACK:
                cluster.clocks[node].set_offset(CLOCK_STEP_S if kind is FaultKind.CLOCK_FORWARD else -CLOCK_STEP_S)
                with self._recorded(kind, node):
                    yield
                cluster.clocks[node].set_offset(0)

    @asynccontextmanager
    async def _delayed_election(self, node: str) -> AsyncIterator[None]:
        """With one node killed and one paused, the third cannot win the streams that the killed node led."""
        _, paused, running = list_nodes_from(node)
        led = [each for each in STREAMS if not each.host and await self.find_leader(each, via=running) == node]
        # The pause begins before the kill, and ends before the restart.
        async with AsyncExitStack() as restart, self.inject(FaultKind.PAUSE, paused):
            await restart.enter_async_context(self.inject(FaultKind.KILL, node))
            began_at = self._recorder.now()
            yield
            self._recorder.history.vacancies += [Vacancy(each, running, began_at, self._recorder.now()) for each in led]

    @contextmanager
    def _recorded(self, kind: FaultKind, node: str) -> Iterator[None]:
        self._recorder.history.faults.append(fault := Fault(kind, node, self._recorder.now()))
        yield
        fault.ended_at = self._recorder.now()
