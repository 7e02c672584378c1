"""This node's replica of the meta state: applies committed entries and writes checkpoints."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from services.jetstream_node.meta.entries import MetaEntry
from services.jetstream_node.meta.signals import GroupSignals
from services.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.encryption import DecryptionError, FileKeys
from services.jetstream_node.storage.worker_client import WorkerClient
from services.shared.engine.operations import SetFormat, SetRemoved
from services.shared.files.atomic_write import (
    CorruptFileError,
    fsync_directory,
    quarantine_file,
    read_checksummed,
    write_checksummed,
)
from services.shared.telemetry.release import STORE_FORMAT_MAX
from services.shared.wire.jetstream_errors import ErrorCode

CHECKPOINT_ENTRIES: Final = 256
"""Number of applied entries between checkpoints, or half the number of streams if that is more."""
FILE: Final = "streams.json"
_SIGNAL_KEY: Final = 0


def read_meta_state(directory: str, keys: FileKeys) -> MetaStateMachine:
    """Read the checkpoint of the meta state.

    Fail if it is unreadable, corrupt, undecryptable or of another format version.
    """
    machine = MetaStateMachine()
    if (text := read_checksummed(os.path.join(directory, FILE))) is not None:
        machine.restore(keys.decrypt(text))
    return machine


def reencrypt_meta_state(directory: str, keys: FileKeys) -> None:
    """Rewrite the checkpoint with the current key. May raise OSError."""
    path = os.path.join(directory, FILE)
    with suppress(CorruptFileError, DecryptionError):  # no key reads it, and the next checkpoint replaces it
        if (text := read_checksummed(path)) is not None:
            write_checksummed(path, keys.encrypt(keys.decrypt(text)))


class MetaStore:
    """The persistent meta state. `on_change` receives each stream change in log order.

    `on_format` receives the format that the checkpoint is marked with, after which older releases refuse the store.
    """

    def __init__(
        self,
        store: WorkerClient,
        directory: str,
        *,
        keys: FileKeys,
        on_change: Callable[[AssignmentChange], None],
        can_checkpoint: Callable[[], bool],
        on_format: Callable[[int], None] = lambda version: None,
    ) -> None:
        self._store = store
        self._keys = keys
        self._path = os.path.join(directory, FILE)
        self._on_change = on_change
        self._on_format = on_format
        self._checkpoint_index = 0
        self._removed: tuple[int, ...] = ()
        self._worker_format = 1
        self._file_format = 1
        """The format that the checkpoint is marked with. It is ahead of the state until the finalizing entry is replayed."""
        self._is_abandoned = False
        self._signals = GroupSignals()
        self.machine = MetaStateMachine()
        self._can_checkpoint = can_checkpoint
        """Whether all applied entries have taken effect. Checkpointed entries are not replayed after a crash."""

    def load(self, *, discard: bool, clustered: bool, warn: Callable[[str], None]) -> None:
        """Load the checkpoint. With `discard`, or if it is corrupt, start empty and recover the state from peers.

        Corruption is fatal on a standalone node. Raise OSError on an I/O error and ValueError for an unsupported
        format.
        """
        try:
            text = None if discard else read_checksummed(self._path)
            text = None if text is None else self._keys.decrypt(text)
        except CorruptFileError as error:
            if not clustered:
                raise
            text, quarantine_path = None, quarantine_file(self._path, reason=str(error))
            warn(
                f"JetStream: {error}. The meta state will be recovered from peers; the file was moved to {quarantine_path}"
            )
        if text is not None:
            self._file_format = self.machine.restore(text)
            if problem := self.format_problem():
                raise ValueError(problem)
            self._checkpoint_index = self.machine.applied
        self._store.report_checkpoint(self._checkpoint_index, text or self.machine.snapshot())
        self._sync_worker()
        for assignment in self.machine.assignments.values():
            self._on_change(AssignmentChange(None, assignment))

    def format_problem(self) -> str:
        """Return an error message if this release cannot read the cluster's store format, otherwise an empty string."""
        if self.machine.store_format <= STORE_FORMAT_MAX:
            return ""
        return (
            f"the cluster was finalized at format version {self.machine.store_format}, "
            f"but this release reads only up to {STORE_FORMAT_MAX}; upgrade this node"
        )

    def checkpoint(self) -> None:
        """Persist the meta state so that the Raft log can be compacted."""
        if self.machine.applied == self._checkpoint_index or self._is_abandoned or not self._can_checkpoint():
            return
        state = self.machine.snapshot(format_min=self._file_format)
        if self._try_write(state):
            self._checkpoint_index = self.machine.applied
            self._store.report_checkpoint(self._checkpoint_index, state)

    def _try_write(self, state: str) -> bool:
        try:
            write_checksummed(self._path, self._keys.encrypt(state))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            return False  # the WAL keeps the entries, and the stream worker reports the full disk
        return True

    def _mark_format(self) -> None:
        """Raise the version of the last checkpoint, so that an older release refuses the store even after a crash.

        The state in it stays that of its index. A new checkpoint is not always possible at this point.
        """
        if self._is_abandoned or self.machine.store_format <= self._file_format:
            return
        with suppress(CorruptFileError, DecryptionError):  # the next checkpoint replaces the file
            stored = read_meta_state(os.path.dirname(self._path), self._keys)
            if not self._try_write(stored.snapshot(format_min=self.machine.store_format)):
                return
        self._file_format = self.machine.store_format

    def abandon(self, reason: str) -> None:
        """Quarantine or delete the checkpoint and write no more, because this node is leaving its meta group."""
        self._is_abandoned = True
        with suppress(FileNotFoundError):
            if self.machine.has_held_streams and os.path.exists(self._path):
                quarantine_file(self._path, reason=reason)
            else:
                os.unlink(self._path)
        fsync_directory(os.path.dirname(self._path))

    def _sync_worker(self) -> None:
        self._on_format(self._file_format)
        if (removed := tuple(self.machine.removed)) != self._removed:
            self._removed = removed
            self._store.operate_nowait(SetRemoved(removed))
        if self.machine.store_format != self._worker_format:
            self._worker_format = self.machine.store_format
            self._store.operate_nowait(SetFormat(self._worker_format))

    def apply(self, index: int, entry: MetaEntry) -> AssignmentChange | None:
        """Apply a committed entry and return the stream change, if any."""
        change = self.machine.apply(index, entry)
        self._mark_format()
        if change is not None:
            self._on_change(change)
        self._sync_worker()
        self._signals.notify(_SIGNAL_KEY)
        if self.machine.applied - self._checkpoint_index >= max(CHECKPOINT_ENTRIES, len(self.machine.by_group) // 2):
            self.checkpoint()
        return change

    def install_snapshot(self, index: int, state: str) -> None:
        """Replace the state with the leader's snapshot at `index`, and persist it."""
        before = self.machine.by_group
        self._file_format = self.machine.restore(state)
        self.machine.applied = index
        after = self.machine.by_group
        for group in sorted({*before, *after}):
            if before.get(group) != after.get(group):
                self._on_change(AssignmentChange(before.get(group), after.get(group)))
        write_checksummed(self._path, self._keys.encrypt(state))
        self._checkpoint_index = index
        self._store.report_checkpoint(index, state)
        self._sync_worker()
        self._signals.notify(_SIGNAL_KEY)

    async def commit(self, entry: MetaEntry) -> AssignmentChange | None:
        """Commit an entry and return the stream change, if any. Raise ApiError if this node is not the meta leader."""
        change: AssignmentChange | None = await self._store.propose(entry)
        return change

    async def wait_applied(self, index: int, *, timeout_s: float) -> None:
        """Wait until all entries up to `index` are applied. Raise ApiError on timeout."""
        if not await self._signals.wait_for(_SIGNAL_KEY, lambda: self.machine.applied >= index, timeout_s=timeout_s):
            raise ApiError(ErrorCode.UNAVAILABLE)

    async def wait_for(self, condition: Callable[[], bool], *, timeout_s: float) -> None:
        """Wait until an applied entry makes `condition` true, or until the timeout."""
        await self._signals.wait_for(_SIGNAL_KEY, condition, timeout_s=timeout_s)
