"""`node.json`: the node's ID, bootstrap vote and meta group ID.

The file has a second copy, which is written after it. A node that has lost both looks up its ID in the meta state or
derives it from its name. Its vote is lost, so it can then join a meta group but never bootstrap one.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec import field

from natsfleet.jetstream_node.meta.announcement import derive_node_id
from natsfleet.jetstream_node.meta.bootstrap import LEGACY, UNKNOWN, BootstrapVote
from natsfleet.jetstream_node.meta.entries import LEGACY_NODE_ID
from natsfleet.jetstream_node.storage.directory import STREAMS
from natsfleet.jetstream_node.storage.encryption import DecryptionError, FileKeys
from natsfleet.jetstream_node.storage.kept_files import KeptFiles, StoredCopy, read_copy
from natsfleet.jetstream_node.storage.key_files import FILES as KEY_FILES
from natsfleet.jetstream_node.storage.meta_store import FILES as META_FILES
from natsfleet.jetstream_node.storage.meta_store import list_meta_problems, read_meta_state
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.wire.untrusted_json import decode_json

FILE: Final = "node.json"
FILES: Final = (FILE, "node-again.json")
MANIFEST: Final = "manifest"
WAL: Final = "log"
STORE_FORMAT: Final = 1
"""The version of the store as a whole (docs/formats.md)."""


class StoredNode(msgspec.Struct, frozen=True):
    """The file contents. Release 0.1.0 uses only the first three fields, and 0.2.0 drops the last three."""

    node_id: int = field(name="number")
    voted_for: int = field(name="follows")
    group_exists: bool = field(name="heard")
    meta_id: int | None = None
    has_data: bool = False
    format: int = STORE_FORMAT
    guest_of: str | msgspec.UnsetType = msgspec.UNSET
    revision: int = 0
    is_alone: bool = field(default=False, name="alone")
    is_unverified: bool = field(default=False, name="unverified")
    separate_domain: str | msgspec.UnsetType = msgspec.UNSET


class NodeFindings(NamedTuple):
    """A stopped node's ID, and the damage to its control plane's files."""

    node_id: int
    problems: list[str]


class _Versioned(msgspec.Struct, frozen=True):
    format: int = STORE_FORMAT


def parse_node_file(text: str) -> StoredNode:
    """Parse the file. Raise ValueError if it is malformed or has an unsupported store format."""
    if (version := decode_json(text.encode(), _Versioned).format) != STORE_FORMAT:
        raise ValueError(
            f"the store has format version {version}, but this release reads only version {STORE_FORMAT}; "
            "run the release that wrote it"
        )
    return decode_json(text.encode(), StoredNode)


class NodeFile:
    """Loads or creates `node.json`. Damage is repaired and reported through `warn`; other read errors are raised."""

    def __init__(
        self, directory: str, *, name: str, clustered: bool, keys: FileKeys, warn: Callable[[str], None]
    ) -> None:
        self.files = KeptFiles(directory)
        copies = [read_copy(directory, file) for file in FILES]
        first, second = (None if copy.text is None else parse_node_file(copy.text) for copy in copies)
        stored = _choose(first, second)
        problems = [copy.set_aside() for copy in _find_damaged(copies, first, second)]
        if stored is None and not any(copy.damage for copy in copies) and not _has_other_files(directory):
            stored, problems = StoredNode(derive_node_id(name), 0, False), []
        elif stored is None:
            node_id = _find_node_id(directory, keys, name=name if clustered else None)
            stored = StoredNode(node_id or derive_node_id(name), 0, clustered, UNKNOWN, is_unverified=True)
        self.node_id = stored.node_id
        self.vote = BootstrapVote(voted_for=stored.voted_for, group_exists=stored.group_exists)
        self.meta_id = (LEGACY if stored.group_exists else UNKNOWN) if stored.meta_id is None else stored.meta_id
        self.guest_of = stored.guest_of or ""
        """The cluster whose meta group this node has joined, unless that is its own."""
        self.has_data = stored.has_data
        """Whether its meta group has ever held a stream."""
        self.is_alone = stored.is_alone
        """The meta group has no other member, so no other node can supply its state."""
        self.is_unverified = stored.is_unverified
        """The node's streams may belong to another node ID or meta group, whose entries cannot order their deletion."""
        self.separate_domain = None if stored.separate_domain is msgspec.UNSET else stored.separate_domain
        """The domain that this leafnode had when its hub last declined to share JetStream."""
        self.is_complete = stored.revision > 0
        """The store had a manifest and both copies of this file and of the meta state, and so must still have them."""
        self._revision = max(copy.revision for copy in (first, second, stored) if copy is not None)
        if problems:
            warn(f"JetStream: {', and '.join(problems)}. Continuing with node ID {self.node_id}")
        if problems or first is None or (self.is_complete and first != second):
            try:
                self.save(self.vote)
            except OSError as error:
                if first is None and second is None:
                    raise
                # On a full disk the node starts with what it has read.
                warn(f"JetStream: {FILE} and its copy cannot be written again: {error}")
        else:
            for file, copy in zip(FILES, copies, strict=True):
                if copy.text is not None:
                    self.files.keep(file, copy.text)

    def save(self, vote: BootstrapVote) -> None:
        """Write the file durably with this vote. After an OSError, the node still has its earlier vote."""
        self._write(FILES if self.is_complete else (FILE,), vote)
        self.vote = vote

    def complete(self) -> None:
        """Add the second copy, once the store has its other required files. May raise OSError."""
        if not self.is_complete:
            self._write(FILES[::-1], self.vote)
            self.is_complete = True

    def _write(self, files: Sequence[str], vote: BootstrapVote) -> None:
        has_copy = len(files) > 1
        self._revision += has_copy
        stored = StoredNode(
            self.node_id,
            vote.voted_for,
            vote.group_exists,
            self.meta_id,
            self.has_data,
            guest_of=self.guest_of or msgspec.UNSET,
            revision=self._revision if has_copy else 0,
            is_alone=self.is_alone,
            is_unverified=self.is_unverified,
            separate_domain=msgspec.UNSET if self.separate_domain is None else self.separate_domain,
        )
        for file in files:
            self.files.write(file, msgspec.json.encode(stored).decode())

    def make_standalone(self, meta_id: int) -> None:
        """Give a former cluster member its own meta group ID, so that it can never override its old cluster's state."""
        if self.vote.group_exists:
            self.meta_id, self.guest_of = meta_id, ""
            self.save(BootstrapVote())


def inspect_node_file(directory: str, keys: FileKeys) -> NodeFindings:
    """Check the control plane's files in the store of a stopped node, and change nothing."""
    copies = [read_copy(directory, file) for file in FILES]
    first, second = (None if copy.text is None else parse_node_file(copy.text) for copy in copies)
    stored = _choose(first, second)
    is_complete = stored is not None and stored.revision > 0
    problems = [copy.problem for copy in _find_damaged(copies, first, second)]
    problems += list_meta_problems(directory, keys, is_required=is_complete)
    required = (*((MANIFEST,) if is_complete else ()), *(KEY_FILES if keys.keys else ()))
    problems += [f"{path} is missing" for name in required if not os.path.exists(path := os.path.join(directory, name))]
    return NodeFindings(
        stored.node_id if stored else _find_node_id(directory, keys, name=None) or LEGACY_NODE_ID, problems
    )


def _choose(first: StoredNode | None, second: StoredNode | None) -> StoredNode | None:
    return second if first is None or (second is not None and _is_outdated(first, second)) else first


def _is_outdated(first: StoredNode, second: StoredNode) -> bool:
    """Return whether `node.json` is older than its copy. An earlier release writes it without a revision."""
    return first.revision < second.revision if first.revision else second.has_data and not first.has_data


def _find_damaged(
    copies: Sequence[StoredCopy], first: StoredNode | None, second: StoredNode | None
) -> list[StoredCopy]:
    if first is not None and second is not None:
        path = copies[0].path
        return [StoredCopy(path, None, f"{path} is outdated")] if _is_outdated(first, second) else []
    required = copies if first is not None and first.revision > 0 else copies[:1]
    return [copy for copy in copies if copy.damage or (copy.problem and copy in required)]


def _has_other_files(directory: str) -> bool:
    return any(os.path.exists(os.path.join(directory, name)) for name in (WAL, STREAMS, MANIFEST, *META_FILES))


def _find_node_id(directory: str, keys: FileKeys, *, name: str | None) -> int:
    """Look up a node's ID in the meta checkpoint, by `name` or else as its only node. Return 0 if that fails."""
    try:
        machine = read_meta_state(directory, keys)
    except (CorruptFileError, DecryptionError, ValueError):
        return 0
    if not machine.nodes:
        return LEGACY_NODE_ID if machine.has_held_streams else 0  # such a store predates node IDs
    found = [node.node_id for node in machine.nodes.values() if name in (None, node.name)]
    return found[0] if len(found) == 1 else 0
