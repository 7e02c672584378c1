"""The streams in the store of a stopped node, for `natsfleet store`. Nothing in the store is changed."""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from msgspec import Struct

from services.jetstream_node.backup.consumers import JsonObject
from services.jetstream_node.file_keys import FileKeys, open_keys
from services.jetstream_node.key_files import FILES as KEY_FILES
from services.jetstream_node.meta.list_loop import read_list
from services.jetstream_node.meta.machine import ALONE, MetaMachine
from services.jetstream_node.nodes.node_file import FILE as NODE_FILE
from services.jetstream_node.nodes.node_file import parse_node_file
from services.jetstream_node.store_directory import DIRECTORY, STREAMS, check_foreign_streams, quarantined
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.offline import OfflineStore
from services.shared.runtime.durable_file import DamagedFileError, read_durable
from services.shared.runtime.held_directory import LOCK_FILE, DirectoryHeldError

PIECE_BYTES: Final = 1 << 20


class Copy(Struct, frozen=True, kw_only=True):
    """A stream's directory. `account` and `name` are empty if the list of streams does not have its group."""

    path: str
    group: int
    account: str
    name: str
    is_quarantined: bool


class Piece(Struct, frozen=True):
    """Messages in the form of a backup, and the sequence that follows them; 0 at the end."""

    following: int
    data: bytes


class StoppedStore:
    """One copy is open at a time. Methods raise OSError."""

    def __init__(self, directory: str, settings: JetStreamOptions) -> None:
        self._directory = directory
        self._findings: list[str] = []
        stored = [self._read(name) for name in KEY_FILES]
        keys = open_keys(next(filter(None, stored)), settings, draw=bytes)[0] if any(stored) else FileKeys()
        self._node = parse_node_file(text).number if (text := self._read(NODE_FILE)) else ALONE
        self._store = OfflineStore(directory, self._node, [(key.id, key.cipher, key.secret) for key in keys.keys])
        try:
            self._machine = read_list(directory, keys)
        except DamagedFileError as damage:
            self._machine = MetaMachine()
            self._findings.append(str(damage))
        for index, data in self._store.meta_entries(self._machine.applied):
            self._machine.apply(index, json.loads(data))

    def _read(self, name: str) -> str | None:
        try:
            return read_durable(os.path.join(self._directory, name))
        except DamagedFileError as damage:
            self._findings.append(str(damage))
            return None

    def take_findings(self) -> list[str]:
        """The damage that was found since the last call."""
        found, self._findings = self._findings, []
        return found + self._store.take_findings()

    def copies(self) -> Iterator[Copy]:
        """The streams that are here or should be, then the quarantined ones."""
        folder, rows = os.path.join(self._directory, STREAMS), self._machine.by_group
        groups = {row.group for row in rows.values() if self._node in row.peers and row.config["storage"] == "file"}
        with suppress(FileNotFoundError):
            groups.update(int(name) for name in os.listdir(folder) if name.isdecimal())
        aside = [path for path in quarantined(self._directory) if os.path.isdir(path)]
        for path in (*(os.path.join(folder, str(group)) for group in sorted(groups)), *aside):
            if (number := os.path.basename(path).partition("-")[0]).isdecimal():
                row = rows.get(int(number))
                account, name = (row.account, row.config["name"]) if row else ("", "")
                yield Copy(path=path, group=int(number), account=account, name=name, is_quarantined=path in aside)

    def open(self, copy: Copy) -> None:
        """Opens a copy with all its WAL entries, including the last ones, which may not have been acknowledged."""
        self._store.open_stream(copy.path, None if copy.is_quarantined else copy.group)

    def view(self, question: str) -> JsonObject:
        """The open copy's `info` or `consumers`."""
        answer: JsonObject = json.loads(self._store.view(json.dumps({question: {}})))
        return answer

    def pieces(self) -> Iterator[Piece]:
        """Reads all messages of the open copy and checks their checksums. Damaged ones are left out and become a finding."""
        piece = Piece(1, b"")
        while piece.following:
            yield (piece := Piece(*self._store.archive(piece.following, PIECE_BYTES)))
        if lost := self.view("info")["state"].get("lost"):
            self._findings.append(f"{len(lost['msgs'])} message(s) are damaged, from sequence {min(lost['msgs'])}")


@contextmanager
def stopped_store(store_dir: str, settings: JetStreamOptions) -> Iterator[StoppedStore]:
    """Opens a `store_dir`, or the directory below it. Raises OSError, ValueError, LockedError and DirectoryHeldError."""
    below = os.path.join(store_dir, DIRECTORY)
    directory = below if os.path.isdir(below) else store_dir
    check_foreign_streams(directory, is_configured=True, report=lambda text: None)
    if not {NODE_FILE, STREAMS} & set(os.listdir(directory)):
        raise ValueError(f"{store_dir} is not a JetStream store")
    with ExitStack() as stack:
        with suppress(FileNotFoundError):
            lock = stack.enter_context(open(os.path.join(directory, LOCK_FILE), encoding="utf-8", errors="replace"))
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                raise DirectoryHeldError(directory, lock.read()) from None
        yield StoppedStore(directory, settings)
