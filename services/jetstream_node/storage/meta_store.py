"""This node's replica of the meta state: applies committed entries and writes checkpoints."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Final, NamedTuple

from natsfleet.jetstream_node.meta.entries import Barrier, CreateStream, MetaEntry
from natsfleet.jetstream_node.meta.signals import GroupSignals
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine, SnapshotReader
from natsfleet.jetstream_node.schema.errors import ApiError, unavailable
from natsfleet.jetstream_node.storage.encryption import DecryptionError, FileKeys, is_encrypted
from natsfleet.jetstream_node.storage.kept_files import KeptFiles, StoredCopy, read_copy
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.engine.operations import NodeTime, SetFormat, SetRemoved
from natsfleet.shared.files.atomic_write import CorruptFileError, fsync_directory, quarantine_file
from natsfleet.shared.system.jetstream_status import MetaSnapshot
from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import ZERO_TIME, rfc3339

CHECKPOINT_ENTRIES: Final = 256
"""Number of applied entries between checkpoints, or half the number of streams if that is more."""
FILE: Final = "streams.json"
FILES: Final = (FILE, "streams-again.json")
_SIGNAL_KEY: Final = 0
_LONG_AGO_NS: Final = -(1 << 62)


class _Copy(NamedTuple):
    """A copy of the checkpoint. `state` is its plaintext, and None if the copy is unusable."""

    stored: StoredCopy
    state: str | None
    is_key_missing: bool = False
    is_plaintext: bool = False


class _BackgroundCheckpoint(NamedTuple):
    applied: int
    state: str
    written: Future[None]


def _read_copies(directory: str, keys: FileKeys) -> list[_Copy]:
    copies = []
    for stored in (read_copy(directory, name) for name in FILES):
        try:
            copies.append(_Copy(stored, None if stored.text is None else keys.decrypt(stored.text)))
        except (CorruptFileError, DecryptionError) as error:
            damaged = StoredCopy(stored.path, None, f"{stored.path}: {error}")
            copies.append(_Copy(damaged, None, isinstance(error, DecryptionError), not is_encrypted(stored.text or "")))
    return copies


def _choose(first: _Copy, second: _Copy) -> _Copy:
    """Return the newer usable copy. The second one is written last, and not at all by earlier releases."""
    if first.state is None or second.state is None or first.state == second.state:
        return second if first.state is None and second.state is not None else first
    one, other = MetaStateMachine(), MetaStateMachine()
    one.restore(first.state)
    other.restore(second.state)
    return second if other.has_held_streams and (other.epoch, other.applied) > (one.epoch, one.applied) else first


def read_meta_state(directory: str, keys: FileKeys) -> MetaStateMachine:
    """Read the checkpoint of the meta state.

    Fail if both copies are unreadable, corrupt or undecryptable, or if it is of another format version.
    """
    machine, copies = MetaStateMachine(), _read_copies(directory, keys)
    if (state := _choose(*copies).state) is not None:
        machine.restore(state)
    elif damage := ", and ".join(copy.stored.damage for copy in copies if copy.stored.damage):
        raise (DecryptionError if any(copy.is_key_missing for copy in copies) else CorruptFileError)(damage)
    return machine


def list_meta_problems(directory: str, keys: FileKeys, *, is_required: bool) -> list[str]:
    """Describe the copies of the checkpoint that are corrupt or outdated, or are missing although `is_required`."""
    return [stored.problem for stored in _find_damaged(_read_copies(directory, keys), is_required=is_required)]


def _find_damaged(copies: Sequence[_Copy], *, is_required: bool) -> list[StoredCopy]:
    first, second = copies
    if first.state is not None and _choose(first, second) is second:
        return [StoredCopy(first.stored.path, None, f"{first.stored.path} is outdated")]
    # An earlier release may have encrypted the store or retired a key, and left the second copy as it was.
    relevant = [first] if first.state is not None and (second.is_key_missing or second.is_plaintext) else copies
    return [copy.stored for copy in relevant if copy.stored.damage or (is_required and copy.state is None)]


class MetaStore:
    """The persistent meta state. `on_change` receives each stream change in log order.

    `on_format` receives the format that the checkpoint is marked with, after which older releases refuse the store.
    `on_purges` receives the purges in progress whenever they may have changed.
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
        on_purges: Callable[[Mapping[str, int]], None] = lambda purges: None,
    ) -> None:
        self._store = store
        self._keys = keys
        self._directory = directory
        self._files = KeptFiles(directory)
        self._writer = ThreadPoolExecutor(1, "meta checkpoint")
        self._background: _BackgroundCheckpoint | None = None
        """While this is set, the writer thread owns the files."""
        self.write_error = ""
        """Why the last write of the checkpoint failed, if it did. The WAL or the leader still has what it lacks."""
        self._snapshot_index = 0
        """The index of the last snapshot from the leader. No further entries arrive until it has been written."""
        self._after_gap = range(0)
        self._on_change = on_change
        self._on_format = on_format
        self._on_purges = on_purges
        self._checkpoint_index = self._bytes_at_checkpoint = 0
        self._checkpoint_time = ZERO_TIME
        self._removed: tuple[int, ...] = ()
        self._worker_format = 1
        self._file_format = 1
        """The format that the checkpoint is marked with. It is ahead of the state until the finalizing entry is replayed."""
        self._is_abandoned = False
        self._deleted_ns: dict[str, int] = {}
        """When each account's last deletion of a stream was applied, by the monotonic clock."""
        self._installed_ns = _LONG_AGO_NS
        """When the state last came from a checkpoint or a snapshot, which does not tell when streams were deleted."""
        self._signals = GroupSignals()
        self.machine = MetaStateMachine()
        self._can_checkpoint = can_checkpoint
        """Whether all applied entries have taken effect. Checkpointed entries are not replayed after a crash."""

    def load(self, *, discard: bool, has_peers: bool, is_required: bool, warn: Callable[[str], None]) -> None:
        """Load the checkpoint and repair its copies. With `discard`, or if both are lost, recover it from the peers.

        `is_required` says that the store has had both. Losing both is fatal without peers. Raise OSError on an I/O
        error and ValueError for an unsupported format.
        """
        copies = _read_copies(self._directory, self._keys)
        text = None if discard else _choose(*copies).state
        damaged = _find_damaged(copies, is_required=is_required and not discard)
        if damaged and text is None and not has_peers:
            raise CorruptFileError(
                f"{', and '.join(stored.problem for stored in damaged)}. Restore one of these files from a backup, "
                "or save the streams with `natsfleet store export` and start on an empty store_dir"
            )
        for stored in damaged:
            remedy = "The meta state will be recovered from peers" if text is None else "Its other copy is used"
            warn(f"JetStream: {stored.set_aside()}. {remedy}")
        if text is not None:
            self._file_format = self.machine.restore(text)
            if problem := self.format_problem():
                raise ValueError(problem)
            self._checkpoint_index = self.machine.applied
            self._note_installed()
        text = text or self.machine.snapshot()
        # A discarded checkpoint stays until the peers have supplied a new one.
        if all(copy.state == text or (discard and copy.state is not None) for copy in copies):
            for name, copy in zip(FILES, copies, strict=True):
                self._files.keep(name, copy.stored.text or "")
        else:
            self._try_write(_choose(*copies).state or text)
        self._store.report_checkpoint(self._checkpoint_index, text)
        self._pass_on_state()
        for assignment in self.machine.assignments.values():
            self._on_change(AssignmentChange(None, assignment))

    @property
    def marked_format(self) -> int:
        """The newest format that the deployment is known to have reached, even if that entry is not replayed yet."""
        return max(self._file_format, self.machine.store_format)

    @property
    def is_stored(self) -> bool:
        """Whether both copies of the checkpoint exist."""
        return all(os.path.exists(os.path.join(self._directory, name)) for name in FILES)

    def restore(self, report: Callable[[str], None]) -> None:
        """Write the copies again that another program has changed. May raise OSError."""
        if self._background is None or self._background.written.done():
            self._join_background()
            self._files.restore(report)

    def reencrypt(self) -> None:
        """Rewrite the checkpoint with the current key. May raise OSError."""
        self._join_background()
        # If no key reads it, the next checkpoint replaces it.
        if (state := _choose(*_read_copies(self._directory, self._keys)).state) is not None:
            self._write(state)

    def on_entries_lost(self, *, first: int, last: int) -> None:
        """Create no stream from the entries `first` to `last`, of which some are lost for good.

        Streams are numbered in the order of their creation, so one would get the number and the files of another.
        """
        self._after_gap = range(first, last + 1)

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
        self._join_background()
        if not self._needs_checkpoint():
            return
        state = self.machine.snapshot(format_min=self._file_format)
        if self._try_write(state):
            self._on_checkpoint(self.machine.applied, state)

    def start_checkpoint(self) -> None:
        """Like `checkpoint`, but a slow or hung disk does not block the caller. The next `restore` completes it."""
        if self._background is None and (self._needs_checkpoint() or self._has_unwritten_snapshot()):
            state = self.machine.snapshot(format_min=self._file_format)
            written = self._writer.submit(self._write_copies, self._keys.encrypt(state))
            self._background = _BackgroundCheckpoint(self.machine.applied, state, written)

    def _join_background(self) -> None:
        background, self._background = self._background, None
        if background is not None and self._succeeds(background.written.result):
            self._on_checkpoint(background.applied, background.state)

    def _on_checkpoint(self, index: int, state: str) -> None:
        self._checkpoint_index = index
        self._checkpoint_time, self._bytes_at_checkpoint = rfc3339(time.time_ns()), self._store.meta_bytes
        self._store.report_checkpoint(index, state)

    def describe_snapshot(self, entries: int) -> MetaSnapshot:
        """`entries` is the number of those that the log holds."""
        size = self._store.meta_bytes - self._bytes_at_checkpoint
        return MetaSnapshot(pending_entries=entries, pending_size=size, last_time=self._checkpoint_time)

    def _needs_checkpoint(self) -> bool:
        is_outdated = self.machine.applied != self._checkpoint_index or bool(self.write_error and self.machine.applied)
        return is_outdated and not self._is_abandoned and self._can_checkpoint()

    def _has_unwritten_snapshot(self) -> bool:
        """Its write must not wait for `can_checkpoint`, because a replica's next step may wait for a later entry."""
        return self._checkpoint_index < self._snapshot_index == self.machine.applied and not self._is_abandoned

    def _write(self, state: str) -> None:
        self._write_copies(self._keys.encrypt(state))

    def _write_copies(self, text: str) -> None:
        for name in FILES:
            self._files.write(name, text)

    def _try_write(self, state: str) -> bool:
        return self._succeeds(lambda: self._write(state))

    def _succeeds(self, write: Callable[[], None]) -> bool:
        try:
            write()
        except OSError as error:
            self.write_error = str(error)
        else:
            self.write_error = ""
        return not self.write_error

    def _mark_format(self) -> None:
        """Raise the version of the last checkpoint, so that an older release refuses the store even after a crash.

        The state in it stays that of its index. A new checkpoint is not always possible at this point.
        """
        if self._is_abandoned or self.machine.store_format <= self._file_format:
            return
        self._join_background()
        with suppress(CorruptFileError, DecryptionError):  # the next checkpoint replaces the file
            stored = read_meta_state(self._directory, self._keys)
            if not self._try_write(stored.snapshot(format_min=self.machine.store_format)):
                return
        self._file_format = self.machine.store_format

    def abandon(self, reason: str) -> None:
        """Quarantine or delete the checkpoint and write no more, because this node is leaving its meta group."""
        self._join_background()
        self._is_abandoned = True
        self._files.release()
        for name in reversed(FILES):
            path = os.path.join(self._directory, name)
            with suppress(FileNotFoundError):
                if name == FILE and self.machine.has_held_streams and os.path.exists(path):
                    quarantine_file(path, reason=reason)
                else:
                    os.unlink(path)
        fsync_directory(self._directory)

    def _pass_on_state(self) -> None:
        self._on_format(self._file_format)
        self._on_purges(self.machine.purges)
        if (removed := tuple(self.machine.removed)) != self._removed:
            self._removed = removed
            self._store.operate_nowait(SetRemoved(removed))
        if self.machine.store_format != self._worker_format:
            self._worker_format = self.machine.store_format
            self._store.operate_nowait(SetFormat(self._worker_format))

    def apply(self, index: int, entry: MetaEntry) -> AssignmentChange | None:
        """Apply a committed entry and return the stream change, if any."""
        if index in self._after_gap and isinstance(entry, CreateStream):
            entry = Barrier()
        change = self.machine.apply(index, entry)
        self._mark_format()
        if change is not None:
            self._note_deletion(change)
            if change.replaced is not None:
                self._on_change(AssignmentChange(change.replaced, None))
            self._on_change(change)
        self._pass_on_state()
        self._signals.notify(_SIGNAL_KEY)
        has_passed_gap = bool(self._after_gap) and self._checkpoint_index < self._after_gap.stop <= index
        if has_passed_gap:
            self.checkpoint()
        elif index - self._checkpoint_index >= max(CHECKPOINT_ENTRIES, len(self.machine.by_group) // 2):
            self.start_checkpoint()
        return change

    def _note_deletion(self, change: AssignmentChange) -> None:
        if change.before is None:
            return
        if change.after is None or change.after.config.name != change.before.config.name:
            self._deleted_ns[change.before.account] = time.monotonic_ns()

    def _note_installed(self) -> None:
        if self.machine.has_held_streams:
            self._installed_ns = time.monotonic_ns()

    def since_deletion_ns(self, account: str) -> int:
        """Return for how long, at least, no name has left the list of an account's streams."""
        return time.monotonic_ns() - max(self._deleted_ns.get(account, _LONG_AGO_NS), self._installed_ns)

    def install_snapshot(self, index: int, reader: SnapshotReader) -> None:
        """Replace the state with the leader's snapshot at `index`, and persist it."""
        self._join_background()
        before = self.machine.by_group
        self._file_format = self.machine.install(reader)
        self.machine.applied = index
        self._snapshot_index = index
        self._note_installed()
        after = self.machine.by_group
        # Deletions come first, because a stream that stays may have taken the name of a deleted one.
        for group in [*sorted(before.keys() - after.keys()), *sorted(after)]:
            if before.get(group) != after.get(group):
                self._on_change(AssignmentChange(before.get(group), after.get(group)))
        if self._try_write(reader.text):
            self._on_checkpoint(index, reader.text)
        self._pass_on_state()
        self._signals.notify(_SIGNAL_KEY)

    async def commit(self, entry: MetaEntry) -> AssignmentChange | None:
        """Commit an entry and return the stream change, if any. Raise ApiError if this node is not the meta leader."""
        try:
            change: AssignmentChange | None = await self._store.propose(entry)
        except ApiError as error:
            if error.err_code == ErrorCode.UNAVAILABLE:
                raise unavailable("the meta leader has changed, so the outcome of the request is unknown") from None
            raise
        return change

    async def read_time_ns(self) -> int:
        """Return the time for an entry that replicas compare with the timestamps of their messages."""
        return await self._store.operate(NodeTime())

    async def wait_applied(self, index: int, *, timeout_s: float) -> None:
        """Wait until all entries up to `index` are applied. Raise ApiError on timeout."""
        if not await self._signals.wait_for(_SIGNAL_KEY, lambda: self.machine.applied >= index, timeout_s=timeout_s):
            raise ApiError(ErrorCode.UNAVAILABLE)

    async def wait_for(self, condition: Callable[[], bool], *, timeout_s: float) -> None:
        """Wait until an applied entry makes `condition` true, or until the timeout."""
        await self._signals.wait_for(_SIGNAL_KEY, condition, timeout_s=timeout_s)
