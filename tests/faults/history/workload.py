"""Plays rounds on a cluster: steady publishes, a fault with its changes, and then a read of every stream."""

from __future__ import annotations

import random
from collections.abc import Iterable
from functools import partial

import trio

from tests.faults.history.clients import Client, Recorder
from tests.faults.history.injection import Injector, list_nodes_from
from tests.faults.history.plans import Change, ChangeKind, Round
from tests.faults.history.records import (
    CreateStream,
    DeleteMessage,
    DeleteStream,
    FaultKind,
    Operation,
    Publish,
    Purge,
    Stream,
    Update,
)
from tests.faults.history.streams import NODES, STREAMS, list_subjects
from tests.kit.eventually import eventually, every, pace
from tests.kit.jetstream_clusters import JetStreamCluster

PUBLISH_INTERVAL_S = 0.08
ATTEMPTS = 3
LOW_LIMIT = 2
RECOVERY_S = 90.0
RECOVERY_TIMEOUT_S = 3.0
"""The time-out of the requests with which the test waits for a stream to work again."""


class Workload:
    """`bound_s` is the time after which the checker no longer lets a request run."""

    def __init__(self, cluster: JetStreamCluster, recorder: Recorder, *, seed: int, bound_s: float) -> None:
        self._recorder, self._bound_s, self._rng = recorder, bound_s, random.Random(seed)
        self._clients = {node: Client(cluster, node, recorder) for node in NODES}
        self._injector = Injector(cluster, recorder)
        self._last_removal_at = 0.0

    async def play(self, rounds: Iterable[Round]) -> None:
        async with trio.open_nursery() as background:
            for client in self._clients.values():
                background.start_soon(client.run)
            background.start_soon(self._publish_steadily)
            await self._recover_and_read(NODES[0])
            for each in rounds:
                await self._play_round(each)
            background.cancel_scope.cancel()

    async def _publish_steadily(self) -> None:
        async for _ in every(PUBLISH_INTERVAL_S):
            stream = self._rng.choice(STREAMS)
            await self._clients[self._rng.choice(NODES)].send(stream, self._draw_publish(stream))

    def _draw_publish(self, stream: Stream) -> Publish:
        return Publish(self._rng.choice(list_subjects(stream)))

    async def _play_round(self, plan: Round) -> None:
        node = await self._injector.find_leader(plan.target, via=NODES[0]) or self._rng.choice(NODES)
        clients = [self._clients[each] for each in list_nodes_from(node)]
        async with trio.open_nursery() as changes, self._injector.inject(plan.kind, node):
            for change in plan.changes:
                changes.start_soon(self._attempt, change, clients[change.client])
            await pace(
                min(plan.duration_s, 1) if plan.kind is FaultKind.ELECTION else plan.duration_s,
                why="the length of the fault",
            )
            if plan.is_long:
                await self._outlast_removals(node, clients[-1])
        await self._recover_and_read(node)

    async def _attempt(self, change: Change, client: Client) -> None:
        await pace(change.delay_s, why="the planned moment of the change")
        stream, (removal, *repairs) = change.stream, self._draw_operations(change)
        if change.is_pipelined:
            self._last_removal_at = self._recorder.now()
            for operation in (self._draw_publish(stream), removal, *repairs, self._draw_publish(stream)):
                await client.send(stream, operation)
            return
        for operation in (removal, *repairs):
            for _ in range(ATTEMPTS):
                if operation is removal:
                    self._last_removal_at = self._recorder.now()
                if await client.call(stream, operation):
                    break

    def _draw_operations(self, change: Change) -> list[Operation]:
        """Return a request that removes messages, and those that undo its lasting effect."""
        match change.kind:
            case ChangeKind.PURGE:
                return [Purge()]
            case ChangeKind.PURGE_SUBJECT:
                return [Purge(self._rng.choice(list_subjects(change.stream)))]
            case ChangeKind.DELETE_MESSAGE:
                requests = reversed(self._recorder.history.requests)
                last = next((each.seq for each in requests if each.stream == change.stream and each.seq), 1)
                # A request for a sequence that is not yet stored shows whether it runs late.
                return [DeleteMessage(max(1, last + self._rng.randint(-3, 25)))]
            case ChangeKind.LOWER_LIMIT:
                return [Update(LOW_LIMIT), Update()]
            case ChangeKind.RECREATE:
                return [DeleteStream(), CreateStream()]

    async def _outlast_removals(self, faulty_node: str, client: Client) -> None:
        """Store messages that no request of this round may remove any more."""
        while (remaining_s := self._last_removal_at + self._bound_s - self._recorder.now()) > 0:
            await pace(remaining_s, why="the time of the last removal runs out")
        async with trio.open_nursery() as nursery:
            for stream in STREAMS:
                if stream.host != faulty_node:
                    nursery.start_soon(self._try_to_restore, stream, client)

    async def _try_to_restore(self, stream: Stream, client: Client) -> bool:
        """Make the stream exist without a limit, and store more messages than a lowered limit would keep."""
        call = partial(client.call, stream, timeout_s=RECOVERY_TIMEOUT_S)
        if not await call(Update()) and not (await call(CreateStream()) and await call(Update())):
            return False
        for _ in range(LOW_LIMIT):
            await client.send(stream, self._draw_publish(stream))
        return await call(self._draw_publish(stream))

    async def _recover_and_read(self, node: str) -> None:
        """Use the node that had the fault, so that it has dealt with its old requests before the read."""

        async def recover_and_read(stream: Stream) -> None:
            async def is_read() -> bool:
                return await self._try_to_restore(stream, self._clients[node]) and await self._clients[node].read(
                    stream
                )

            await eventually(is_read, within_s=RECOVERY_S, what=f"{stream.name} to work again through {node}")

        async with trio.open_nursery() as nursery:
            for stream in STREAMS:
                nursery.start_soon(recover_and_read, stream)
