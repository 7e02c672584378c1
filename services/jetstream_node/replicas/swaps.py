"""Has the routers keep a stream's publishes while a restore swaps in its replacement.

See `docs/design/raft.md#replacing-a-stream`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from natsfleet.jetstream_node.replicas.claims import Claims
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.staging import encode_engine_config
from natsfleet.shared.engine import commands

SWAP_S: Final = 3.0
"""A stream takes messages again if it has not been replaced after this time. Routers keep a message for longer."""
RELEASE_S: Final = 5.0
"""How long the claim that ends a swap stays, so that it reaches every router, and outranks a suspension that is late."""


class Swaps:
    """The leader of the live stream begins a swap, and the leader of the replacement ends it."""

    def __init__(
        self,
        store: WorkerClient,
        leaders: LeaderTracker,
        claims: Claims,
        lifecycle: StreamLifecycle,
        *,
        hold_output: Callable[[], None],
    ) -> None:
        self._hold_output = hold_output
        self._store = store
        self._leaders = leaders
        self._claims = claims
        self._lifecycle = lifecycle
        self._activated: set[int] = set()
        """The replacements on this node that it has not served since their activation."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    async def begin(self, account: Account, live: Stream) -> None:
        """Leave new publishes to the stream's replacement, and answer the earlier ones. Raise ApiError on failure."""
        staged = account.replacements.get(live.name)
        if staged is None or not self._claims.may_swap:
            return
        self._nursery.start_soon(self._give_up_later, account, live, staged)
        # Routers get both steps in one write. In the other order, both streams would store a message that came between.
        self._hold_output()
        self._lifecycle.drain(live.group)
        await self._claims.suspend_for(account, staged)
        # This changes nothing, but it is applied after all the publishes that have arrived.
        await self._store.execute(live.group, commands.Update(encode_engine_config(live.config)))

    async def _give_up_later(self, account: Account, live: Stream, staged: Stream) -> None:
        await trio.sleep(SWAP_S)
        if account.streams.get(live.name) is live:
            # The waiting messages are addressed to the replacement, so the live stream would drop them in silence.
            self._lifecycle.cut_off(live.group)
            await self._claims.cancel_for(account, staged)
            self._lifecycle.resume(live.group)

    def on_assignment_change(self, change: AssignmentChange) -> None:
        """Note the activation of a replacement."""
        before, after = change.before, change.after
        if before is None:
            return
        if after is None or self._leaders.local_id not in after.hosts:
            self._activated.discard(before.group)
        elif before.final_config is not None and after.final_config is None:
            self._activated.add(after.group)

    def on_subscribed(self, account: Account, stream: Stream, applied: StreamAssignment) -> None:
        """Call when this node serves a stream as `applied` says, which may be an earlier assignment than the stream's."""
        if stream.group in self._activated and applied.final_config is None and self._claims.may_swap:
            self._activated.remove(stream.group)
            self._nursery.start_soon(self._release, account, stream)

    async def _release(self, account: Account, replacement: Stream) -> None:
        with self._claims.releasing_for(account, replacement):
            await trio.sleep(RELEASE_S)
