"""Read-only access to the store of a stopped node, for `natsfleet store`."""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, TypeVar, cast

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.meta.entries import decode_entry
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.decoding import decode_stream_config
from natsfleet.jetstream_node.storage.directory import DIRECTORY, STREAMS, check_foreign_streams, list_quarantined
from natsfleet.jetstream_node.storage.encryption import DecryptionError, FileKeys, unwrap_keys
from natsfleet.jetstream_node.storage.kept_files import read_copy
from natsfleet.jetstream_node.storage.key_files import FILES as KEY_FILES
from natsfleet.jetstream_node.storage.meta_store import read_meta_state
from natsfleet.jetstream_node.storage.node_file import FILE as NODE_FILE
from natsfleet.jetstream_node.storage.node_file import inspect_node_file
from natsfleet.jetstream_node.store_command.tiered_objects import StoredTiers, TieredObjects
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.native import OfflineStore
from natsfleet.shared.engine.operations import ArchiveChunk, ObjectRequest
from natsfleet.shared.engine.queries import StreamState
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.files.directory_lock import LOCK_FILE, DirectoryLockedError

T = TypeVar("T")

CHUNK_BYTES: Final = 1 << 20


class StoredReplica(Struct, frozen=True, kw_only=True):
    """A stream's directory. `account` and `name` are empty if its group is not in the meta state."""

    path: str
    group: int
    account: str
    name: str
    is_quarantined: bool


class StoredStream(Struct, frozen=True):
    """A replica's own configuration, and its state."""

    config: StreamConfig
    state: StreamState


class StoreReader:
    """Reads one replica at a time. Methods raise OSError."""

    def __init__(self, directory: str, settings: JetStreamOptions) -> None:
        self._directory = directory
        self._findings: list[str] = []
        self._tiers = StoredTiers(directory)
        self._objects = TieredObjects(self._tiers, [], self._add_finding)
        self._damaged_parts = set[tuple[str, int]]()
        self.left_in_tier = range(0)
        """The sequences that the last `read_chunks` has passed over because it was to read only local messages."""
        keys = self._read_keys(settings)
        self._node, problems = inspect_node_file(directory, keys)
        self._findings += problems
        self._store = OfflineStore(directory, self._node, keys.for_engine())
        try:
            self._machine = read_meta_state(directory, keys)
        except CorruptFileError:  # among the problems
            self._machine = MetaStateMachine()
        for index, data in self._store.meta_entries(self._machine.applied).items():
            self._machine.apply(index, decode_entry(json.loads(data)))

    def _read_keys(self, settings: JetStreamOptions) -> FileKeys:
        keys, rejected = FileKeys(), {}
        for name in KEY_FILES:
            copy = read_copy(self._directory, name)
            if copy.damage:
                self._findings.append(copy.damage)
            try:
                if copy.text:
                    unwrapped, _ = unwrap_keys(copy.text, settings)
                    keys.keys = keys.keys or unwrapped
            except DecryptionError as error:
                rejected[name] = error
        if rejected and not keys.keys:
            raise next(iter(rejected.values()))
        self._findings += [f"{name} failed authentication" for name in rejected]
        return keys

    def _add_finding(self, text: str) -> None:
        self._findings.append(text)

    def take_findings(self) -> list[str]:
        """Return the corruption found since the last call."""
        findings, self._findings = self._findings, []
        return findings + self._store.take_findings()

    def replicas(self) -> Iterator[StoredReplica]:
        """Yield the replicas that are on disk or assigned to this node, then the quarantined ones."""
        streams_dir, assignments = os.path.join(self._directory, STREAMS), self._machine.by_group
        groups = {
            assignment.group
            for assignment in assignments.values()
            if self._node in assignment.peers and (assignment.config.storage == "file" or len(assignment.hosts) > 1)
        }
        with suppress(FileNotFoundError):
            groups.update(int(name) for name in os.listdir(streams_dir) if name.isdecimal())
        quarantine_paths = [path for path in list_quarantined(self._directory) if os.path.isdir(path)]
        for path in (*(os.path.join(streams_dir, str(group)) for group in sorted(groups)), *quarantine_paths):
            if (number := os.path.basename(path).partition("-")[0]).isdecimal():
                assignment = assignments.get(int(number))
                account, name = (assignment.account, assignment.config.name) if assignment else ("", "")
                yield StoredReplica(
                    path=path, group=int(number), account=account, name=name, is_quarantined=path in quarantine_paths
                )

    def open(self, replica: StoredReplica) -> None:
        """Open a replica and apply all its WAL entries, including a tail that may be unacknowledged."""
        self._store.open_stream(replica.path, None if replica.is_quarantined else replica.group)
        self._objects = TieredObjects(self._tiers, self._store.tier_objects(), self._add_finding)

    def info(self) -> StoredStream:
        """Return the configuration and state of the open replica."""
        config = decode_stream_config(self._query(queries.Config()))
        return StoredStream(config, self._query(queries.InfoRequest()).state)

    def consumers(self) -> list[queries.ConsumerBackup]:
        """Return the consumers of the open replica."""
        return self._query(queries.ConsumerStates())

    def is_being_rebuilt(self) -> bool:
        """Return whether the open replica is a mirror with only a part of its bucket, which cannot be captured."""
        return any(source.is_rebuilding for source in self._query(queries.Sources()))

    def capture(self, *, with_history: bool) -> queries.CapturedStream:
        """Return the open replica without its messages and consumers."""
        captured = self._query(queries.Capture(id=1, with_consumers=True))
        return captured if with_history else replace(captured, history=b"")

    def _query(self, query: queries.Query[T]) -> T:
        return cast("T", self._store.query(query))

    def read_chunks(self, *, is_local_only: bool = False) -> Iterator[ArchiveChunk]:
        """Yield all messages of the open replica, verifying checksums.

        Damaged messages are left out and recorded as findings. An error of the operating system is raised.
        """
        self.left_in_tier = range(0)
        seq = 1
        while seq:
            chunk = self._store.archive(seq, CHUNK_BYTES)
            yield chunk
            seq = chunk.next_seq
            wanted = self._store.wanted_range() if seq else None
            if wanted is not None and is_local_only:
                first_seq = self.left_in_tier.start or seq
                seq = self._find_seq_after(wanted, seq)
                self.left_in_tier = range(first_seq, seq)
            elif wanted is not None:
                seq = self._supply(wanted, seq)

    def _find_seq_after(self, wanted: ObjectRequest, seq: int) -> int:
        return max(self._objects.find_last_seq(wanted.name), seq) + 1

    def _supply(self, wanted: ObjectRequest, seq: int) -> int:
        """Hand over the part of an object that has the message `seq`. Return the sequence to go on with."""
        data = self._objects.read(wanted.name)
        if data is None:
            return self._find_seq_after(wanted, seq)
        if (wanted.name, wanted.offset) in self._damaged_parts:
            return seq + 1
        try:
            self._store.supply_range(data[wanted.offset : wanted.offset + wanted.length])
        except OSError as error:
            self._damaged_parts.add((wanted.name, wanted.offset))
            self._add_finding(f"the messages from sequence {seq} in one chunk of {wanted.name} are unreadable: {error}")
            return seq + 1
        return seq

    def check_objects(self) -> int:
        """Check the objects of the open replica that `read_chunks` has not needed. Return the number of all."""
        return self._objects.check_unread()


@contextmanager
def open_store(store_dir: str, settings: JetStreamOptions) -> Iterator[StoreReader]:
    """Open a `store_dir` or its `jetstream` subdirectory.

    Fail if it is not a store, is in use or cannot be decrypted.
    """
    nested = os.path.join(store_dir, DIRECTORY)
    directory = nested if os.path.isdir(nested) else store_dir
    check_foreign_streams(directory, is_configured=True, report=lambda text: None)
    if not {NODE_FILE, STREAMS} & set(os.listdir(directory)):
        raise ValueError(f"{store_dir} is not a JetStream store")
    with ExitStack() as stack:
        with suppress(FileNotFoundError):
            lock = stack.enter_context(open(os.path.join(directory, LOCK_FILE), encoding="utf-8", errors="replace"))
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                raise DirectoryLockedError(directory, lock.read()) from None
        yield StoreReader(directory, settings)
