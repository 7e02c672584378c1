"""Commits the moves that `moves` plans, and measures the streams for it. Runs on the meta leader."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

import trio

from natsfleet.jetstream_node.api.meta_leader.assignments import Move, StreamAssigner
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.rpc.messages import GetUsage, Usage
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.shared.wire.plurals import counted

MOVES_AT_ONCE: Final = 128
"""The moves that share a commit. Other requests get the lock in between."""
SIZES_VALID_S: Final = 1.0
MEASURE_TIMEOUT_S: Final = 1.0
REPORT_TIMEOUT_S: Final = 0.5


class MoveCommitter:
    """Keeps the selector's view of sizes and loads current while moves are planned and committed."""

    def __init__(self, assigner: StreamAssigner, selector: PeerSelector, rpc: PeerRpc, registry: Registry) -> None:
        self._assigner = assigner
        self._selector = selector
        self._rpc = rpc
        self._registry = registry
        self._measured_s = -math.inf
        self._measuring = trio.Lock()

    async def measure(self) -> None:
        """Ask the leaders for the sizes of all streams, unless they have just been asked.

        A node may hang, so this takes the assigner's lock only to record the sizes. The caller must not hold it.
        """
        async with self._measuring:
            if trio.current_time() < self._measured_s + SIZES_VALID_S:
                return
            usages: dict[int, Usage] = {}
            with trio.move_on_after(MEASURE_TIMEOUT_S):  # a node hangs, and the earlier sizes must do
                usages = await self._rpc.call_leaders(list(self._registry.by_group), GetUsage())
            # The update would forget the reservation of a move that is planned but not committed.
            async with self._assigner.lock.hold():
                streams = (stream for _, stream in self._registry.by_group.values())
                self._selector.sizes.update(streams, {group: usage.bytes for group, usage in usages.items()})
            self._measured_s = trio.current_time()

    def reserve(self, stream: Stream, move: Move) -> list[int]:
        """Count a stream's size on its new nodes until the next measurement, and return those nodes."""
        added = [peer for peer in move.peers if peer not in stream.assignment.hosts]
        self._selector.sizes.add_replicas(stream, added)
        return added

    async def commit(self, account: Account, stream: Stream, move: Move, now: str) -> None:
        """Commit one move. The caller holds the assigner's lock."""
        self.reserve(stream, move)
        await self._assigner.update(account, stream, stream.config, now=now, move=move)

    async def commit_each(
        self, groups: Sequence[int], plan: Callable[[Account, Stream], Move | None], now: str
    ) -> None:
        """Plan and commit the moves of many streams, a batch at a time. This takes the lock for each batch."""
        failures: list[ApiError] = []

        async def commit(account: Account, stream: Stream, move: Move, added: Sequence[int]) -> None:
            config = stream.config
            try:
                await self._assigner.update(account, stream, config, now=now, move=move)
            except ApiError as error:
                failures.append(error)
            finally:
                self._selector.pending.record(config, added, -1)

        for start in range(0, len(groups), MOVES_AT_ONCE):
            await self.measure()
            async with self._assigner.lock.hold(), trio.open_nursery() as nursery:
                for group in groups[start : start + MOVES_AT_ONCE]:
                    if (registered := self._registry.by_group.get(group)) and (move := plan(*registered)):
                        account, stream = registered
                        added = self.reserve(stream, move)
                        self._selector.pending.record(stream.config, added, 1)
                        nursery.start_soon(commit, account, stream, move, added)
            if failures:
                raise failures[0]

    async def rehearse(self, groups: Sequence[int]) -> dict[str, list[StreamAssignment]]:
        """Place streams on online nodes without committing, and return those that do not fit, by the reason."""
        if groups:
            await self.measure()
        selector = self._selector.without_pending(sizes=self._selector.sizes.copy())
        unplaced: dict[str, list[StreamAssignment]] = {}
        for group in groups:
            await trio.lowlevel.checkpoint()
            if (registered := self._registry.by_group.get(group)) is None:
                continue
            _, stream = registered
            try:
                added = [peer for peer in selector.place_online(stream) if peer not in stream.assignment.hosts]
            except ApiError as error:
                reason = f"{counted(stream.config.num_replicas, 'replica')}, {error.description}"
                unplaced.setdefault(reason, []).append(stream.assignment)
            else:
                selector.sizes.add_replicas(stream, added)
                selector.pending.record(stream.config, added, 1)
        return unplaced

    async def wait_until_reported(self, groups: Sequence[int]) -> None:
        """Wait until the leaders have applied the committed moves, so that stream info shows them."""
        with trio.move_on_after(REPORT_TIMEOUT_S):
            await self._rpc.call_leaders(groups, GetUsage())
