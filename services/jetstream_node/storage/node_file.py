"""`node.json`: the node's ID, bootstrap vote and meta group ID.

A clustered node survives corruption of this file by looking up its ID in the meta state or deriving it from its name.
Its vote is lost, so it can then join a meta group but never bootstrap one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from typing import Final

import msgspec
from msgspec import field

from services.jetstream_node.meta.announcement import derive_node_id
from services.jetstream_node.meta.bootstrap import BootstrapVote
from services.jetstream_node.meta.entries import LEGACY_NODE_ID
from services.jetstream_node.meta.meta_identity import LEGACY, UNKNOWN
from services.jetstream_node.storage.encryption import DecryptionError, FileKeys
from services.jetstream_node.storage.meta_store import read_meta_state
from services.shared.files.atomic_write import CorruptFileError, quarantine_file, read_checksummed, write_checksummed

FILE: Final = "node.json"
STORE_FORMAT: Final = 1
"""The version of the store as a whole (docs/formats.md)."""


class StoredNode(msgspec.Struct, frozen=True):
    """The file contents. Release faf2cff uses only the first three fields."""

    node_id: int = field(name="number")
    voted_for: int = field(name="follows")
    group_exists: bool = field(name="heard")
    meta_id: int | None = None
    has_data: bool = False
    format: int = STORE_FORMAT
    guest_of: str | msgspec.UnsetType = msgspec.UNSET


def parse_node_file(text: str) -> StoredNode:
    """Parse the file. Raise ValueError for an unsupported store format."""
    if (version := json.loads(text).get("format", STORE_FORMAT)) != STORE_FORMAT:
        raise ValueError(
            f"the store has format version {version}, but this release reads only version {STORE_FORMAT}; "
            "run the release that wrote it"
        )
    return msgspec.json.decode(text, type=StoredNode)


class NodeFile:
    """Loads or creates `node.json`. Recoverable corruption is reported through `warn`; other read errors are raised."""

    __slots__ = ("_path", "guest_of", "has_data", "meta_id", "node_id", "vote")

    def __init__(
        self, directory: str, *, name: str, clustered: bool, keys: FileKeys, warn: Callable[[str], None]
    ) -> None:
        self._path = os.path.join(directory, FILE)
        self.node_id: int
        self.meta_id = UNKNOWN
        self.guest_of = ""
        """The cluster whose meta group this node has joined, unless that is its own."""
        self.has_data = False
        """Whether its meta group has ever held a stream."""
        try:
            text = read_checksummed(self._path)
        except CorruptFileError as error:
            if not clustered:
                raise
            self.node_id = _find_node_id(directory, name, keys) or derive_node_id(name)
            quarantine_path = quarantine_file(self._path, reason=str(error))
            warn(f"JetStream: {error}. Continuing with node ID {self.node_id}; the file was moved to {quarantine_path}")
            self.save(BootstrapVote(group_exists=True))
            return
        if text is not None:
            stored = parse_node_file(text)
            self.node_id, self.has_data = stored.node_id, stored.has_data
            self.guest_of = stored.guest_of or ""
            self.vote = BootstrapVote(voted_for=stored.voted_for, group_exists=stored.group_exists)
            self.meta_id = (LEGACY if stored.group_exists else UNKNOWN) if stored.meta_id is None else stored.meta_id
            return
        # A store with a WAL but no node file predates node IDs.
        self.node_id = LEGACY_NODE_ID if os.path.exists(os.path.join(directory, "log")) else derive_node_id(name)
        self.save(BootstrapVote())

    def save(self, vote: BootstrapVote) -> None:
        """Set the vote and write the file durably."""
        self.vote = vote
        stored = StoredNode(
            self.node_id,
            vote.voted_for,
            vote.group_exists,
            self.meta_id,
            self.has_data,
            guest_of=self.guest_of or msgspec.UNSET,
        )
        write_checksummed(self._path, msgspec.json.encode(stored).decode())

    def make_standalone(self, meta_id: int) -> None:
        """Give a former cluster member its own meta group ID, so that it can never override its old cluster's state."""
        if self.vote.group_exists:
            self.meta_id, self.guest_of = meta_id, ""
            self.save(BootstrapVote())


def _find_node_id(directory: str, name: str, keys: FileKeys) -> int:
    """Look up a node's ID by name in the meta checkpoint. Return 0 if that fails."""
    try:
        machine = read_meta_state(directory, keys)
    except (CorruptFileError, DecryptionError, ValueError):
        return 0
    return next((node.node_id for node in machine.nodes.values() if node.name == name), 0)
