"""The list of nodes and streams as this node has it: followed entry by entry, and kept on disk."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from services.jetstream_node.file_keys import FileKeys
from services.jetstream_node.meta.machine import Change, MetaMachine
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.signals_loop import Signals
from services.jetstream_node.streams_loop import StreamKeeping
from services.shared.engine.operations import SetRemoved
from services.shared.runtime.durable_file import DamagedFileError, read_durable, set_aside, sync_folder, write_durably
from services.shared.telemetry.release import STORE_FORMAT_MAX
from services.shared.wire.jetstream_errors import ErrorCode

ENTRIES_MAX: Final = 256
"""Entries after which the list is written down."""
FILE: Final = "streams.json"
_ANY: Final = 0


def read_list(directory: str, keys: FileKeys) -> MetaMachine:
    """The list as it was stored. Raises OSError, DamagedFileError, LockedError, and ValueError for another format
    version."""
    machine = MetaMachine()
    if (text := read_durable(os.path.join(directory, FILE))) is not None:
        machine.restore(keys.reveal(text))
    return machine


class StreamList:
    """See the module documentation. `follow` hears what became of each stream, in order."""

    def __init__(
        self, keeping: StreamKeeping, directory: str, *, keys: FileKeys, follow: Callable[[Change], None]
    ) -> None:
        self._keeping = keeping
        self._keys = keys
        self._path = os.path.join(directory, FILE)
        self._follow = follow
        self._stored = 0
        self._removed: tuple[int, ...] = ()
        self._signals = Signals()
        self.machine = MetaMachine()
        self.may_store: Callable[[], bool] = lambda: True
        """Whether all that the entries want is done: what is written down does not come again after a crash."""

    def load(self, *, anew: bool, has_others: bool, warn: Callable[[str], None]) -> None:
        """Reads the list, or has it come `anew` from other nodes; so it does when it is damaged.

        Raises OSError, ValueError, and DamagedFileError where nobody else has it.
        """
        try:
            text = None if anew else read_durable(self._path)
        except DamagedFileError as damage:
            if not has_others:
                raise
            text, aside = None, set_aside(self._path, reason=str(damage))
            warn(f"JetStream: {damage}. The list of streams comes again from other nodes; the file is in {aside}")
        if text is not None:
            self.machine.restore(self._keys.reveal(text))
            if problem := self.format_problem():
                raise ValueError(problem)
            self._stored = self.machine.applied
        self._keeping.stored(self._stored, self.machine.snapshot())
        self._share_removed()
        for row in self.machine.rows.values():
            self._follow(Change(None, row))

    def format_problem(self) -> str:
        """Why this build may not run in the cluster; empty if it may."""
        if self.machine.store_format <= STORE_FORMAT_MAX:
            return ""
        return (
            f"the cluster was finalized at format version {self.machine.store_format}, "
            f"but this release reads only up to {STORE_FORMAT_MAX}; upgrade this node"
        )

    def store(self) -> None:
        """Writes the list down, so that the log need not have it."""
        if self.machine.applied == self._stored or not self.may_store():
            return
        state = self.machine.snapshot()
        try:
            write_durably(self._path, self._keys.conceal(state))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            return  # the WAL keeps the entries, and the stream thread reports the full disk
        self._stored = self.machine.applied
        self._keeping.stored(self._stored, state)

    def abandon(self, reason: str) -> None:
        """Quarantines the stored list and stores none again, because this node leaves its meta group."""
        self.may_store = lambda: False
        with suppress(FileNotFoundError):
            if self.machine.has_held_streams and os.path.exists(self._path):
                set_aside(self._path, reason=reason)
            else:
                os.unlink(self._path)
        sync_folder(os.path.dirname(self._path))

    def _share_removed(self) -> None:
        if (removed := tuple(self.machine.removed)) != self._removed:
            self._removed = removed
            self._keeping.instruct(SetRemoved(removed))

    def take_entry(self, index: int, entry: dict[str, Any]) -> Change | None:
        """An entry was committed; what it did to a stream."""
        change = self.machine.apply(index, entry)
        if change is not None:
            self._follow(change)
        self._share_removed()
        self._signals.changed(_ANY)
        if self.machine.applied - self._stored >= ENTRIES_MAX:
            self.store()
        return change

    def take_state(self, index: int, state: str) -> None:
        """This node was far behind: here is what all entries up to this one have made."""
        before = self.machine.by_group
        self.machine.restore(state)
        self.machine.applied = index
        after = self.machine.by_group
        for group in sorted({*before, *after}):
            if before.get(group) != after.get(group):
                self._follow(Change(before.get(group), after.get(group)))
        write_durably(self._path, self._keys.conceal(state))
        self._stored = index
        self._keeping.stored(index, state)
        self._share_removed()
        self._signals.changed(_ANY)

    async def commit(self, entry: Mapping[str, Any]) -> Change | None:
        """Has an entry committed, and what it did to a stream. Raises Refusal where another node leads all nodes."""
        change: Change | None = await self._keeping.propose(entry)
        return change

    async def reached(self, index: int, *, within_s: float) -> None:
        """Ends when this node has followed all entries up to this one. Raises Refusal when that takes too long."""
        if not await self._signals.until(_ANY, lambda: self.machine.applied >= index, within_s=within_s):
            raise Refusal(ErrorCode.UNAVAILABLE)
