"""Decodes the meta leader's snapshot while the node goes on serving."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import trio

from natsfleet.jetstream_node.meta.state_machine import SnapshotReader


class _Snapshot(NamedTuple):
    applied: int
    reader: SnapshotReader


class ReceivedSnapshots:
    """`install` gets a decoded snapshot with its index. `start_soon` starts a task."""

    def __init__(self, install: Callable[[int, SnapshotReader], None], start_soon: Callable[..., None]) -> None:
        self._install = install
        self._start_soon = start_soon
        self._pending: _Snapshot | None = None

    def receive(self, index: int, state: str) -> None:
        """Begin to decode a snapshot."""
        self.complete()
        self._pending = _Snapshot(index, SnapshotReader(state))
        self._start_soon(self._decode, name="meta snapshot")

    async def _decode(self) -> None:
        while self._pending is not None and self._pending.reader.read_step():
            await trio.lowlevel.checkpoint()
        self.complete()

    def complete(self) -> None:
        """Install the pending snapshot now. Call before each later event of the meta group, so that none overtakes it."""
        pending, self._pending = self._pending, None
        if pending is not None:
            self._install(pending.applied, pending.reader)
