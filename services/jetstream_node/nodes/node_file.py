"""What a node knows of itself from its first start on: its number, and what it promised others (`founding`).

Where others know the node, it outlives damage to its file: its name is in the list of streams, or its number follows from
its name. It has forgotten its promise then, so it never makes a group again, only joins one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import Final

import msgspec

from services.jetstream_node.file_keys import FileKeys, LockedError
from services.jetstream_node.meta.list_loop import read_list
from services.jetstream_node.meta.machine import ALONE
from services.jetstream_node.nodes.founding import Promise
from services.jetstream_node.nodes.hello import number_of
from services.jetstream_node.nodes.meta_identity import LEGACY, UNKNOWN
from services.shared.runtime.durable_file import DamagedFileError, read_durable, set_aside, write_durably

FILE: Final = "node.json"
STORE_FORMAT: Final = 1
"""The version of the store as a whole (docs/formats.md)."""


class StoredNode(msgspec.Struct, frozen=True):
    """The content of the file. Release faf2cff wrote the first three members and ignores the others."""

    number: int
    follows: int
    heard: bool
    meta_id: int | None = None
    has_data: bool = False
    format: int = STORE_FORMAT


def parse_node_file(text: str) -> StoredNode:
    """Raises ValueError for a store of another format."""
    if (found := json.loads(text).get("format", STORE_FORMAT)) != STORE_FORMAT:
        raise ValueError(
            f"the store has format version {found}, but this release reads only version {STORE_FORMAT}; "
            "run the release that wrote it"
        )
    return msgspec.json.decode(text, type=StoredNode)


class NodeFile:
    """The file of a node in its directory; `warn` hears of damage that others can make good.

    Raises OSError, ValueError and DamagedFileError when it cannot be read.
    """

    __slots__ = ("_path", "has_data", "meta_id", "number", "promise")

    def __init__(
        self, directory: str, *, name: str, has_others: bool, keys: FileKeys, warn: Callable[[str], None]
    ) -> None:
        self._path = os.path.join(directory, FILE)
        self.number: int
        self.meta_id = UNKNOWN
        self.has_data = False
        """Whether its meta group has ever held a stream."""
        try:
            text = read_durable(self._path)
        except DamagedFileError as damage:
            if not has_others:
                raise
            self.number = _listed(directory, name, keys) or number_of(name)
            aside = set_aside(self._path, reason=str(damage))
            warn(f"JetStream: {damage}. This node goes on as number {self.number}; the file is in {aside}")
            self.keep(Promise(heard=True))
            return
        if text is not None:
            known = parse_node_file(text)
            self.number, self.has_data = known.number, known.has_data
            self.promise = Promise(follows=known.follows, heard=known.heard)
            self.meta_id = (LEGACY if known.heard else UNKNOWN) if known.meta_id is None else known.meta_id
            return
        # Where there is a log, but no number, it is from before nodes had one.
        self.number = ALONE if os.path.exists(os.path.join(directory, "log")) else number_of(name)
        self.keep(Promise())

    def keep(self, promise: Promise) -> None:
        """The promise is on disk when this returns."""
        self.promise = promise
        about = StoredNode(self.number, promise.follows, promise.heard, self.meta_id, self.has_data)
        write_durably(self._path, msgspec.json.encode(about).decode())

    def stand_alone(self, meta_id: int) -> None:
        """A cluster node that runs standalone becomes a meta group of its own, so that it can never overrule its former
        cluster."""
        if self.promise.heard:
            self.meta_id = meta_id
            self.keep(Promise())


def _listed(directory: str, name: str, keys: FileKeys) -> int:
    """The number of the node with this name in the list of streams; 0 when that does not tell."""
    try:
        machine = read_list(directory, keys)
    except (DamagedFileError, LockedError, ValueError):
        return 0
    return next((node.number for node in machine.nodes.values() if node.name == name), 0)
