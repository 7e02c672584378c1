"""Follows the entries of the log that say which nodes and streams there are. Pure: the same entries make the same state.

An entry is a JSON object with one member beside `by`, which names who proposed it:

    {"create": {"account", "config", "created", "peers", "birth", "filling"}}   the stream gets the next group
    {"update": {"account", "config", "peers", "begun"}}     other peers only where they are named, with the time
    {"settled": {"account", "name", "order"}}      the stream has moved to its peers
    {"filled": {"account", "name"}}                a backup is in it: it may serve
    {"delete": {"account", "name"}}
    {"node": {"number", "life", "start", "name", "tags", "memory_bytes", "file_bytes"}}
    {"remove_node": {"number"}}
    {"nothing": {}}     a barrier: a node that has applied it has applied everything before
    {"nothing": {"epoch"}}     the meta group has recovered: group numbers that lost entries may have used are skipped
    {"nothing": {"store_format"}}     the operator has finalized an upgrade

The number of the entry that names other peers is the order to move. Until that is settled both the old and the new ones
have the stream, and what it was before is remembered, so that the move can be called off.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

FIRST_GROUP: Final = 1
VERSION: Final = 1
SKIPPED_GROUPS: Final = 1 << 16
ALONE: Final = 1
"""The number of a node that has been there before nodes had numbers."""


class Origin(Struct, frozen=True, kw_only=True):
    """What a stream was before it began to move, and when that was."""

    peers: tuple[int, ...]
    config: dict[str, Any]
    begun: str = ""


class StreamRow(Struct, frozen=True, kw_only=True):
    """A stream as the entries have it.

    `peers` are to have it. `birth` is who belonged to its group when it was made, number and life, and empty once it has
    moved. `order` is the move that is under way, or 0: then `former` had it, too. `version` is the entry that gave it its
    configuration. With `filling` a backup is being put into it, by the start of a node with this number.
    """

    account: str
    group: int
    config: dict[str, Any]
    created: str
    peers: tuple[int, ...] = (ALONE,)
    birth: tuple[tuple[int, int], ...] = ()
    order: int = 0
    former: tuple[int, ...] = ()
    origin: Origin | None = None
    version: int = 0
    filling: int = 0

    @property
    def hosts(self) -> tuple[int, ...]:
        """The nodes that have it now, or are about to."""
        return (*self.peers, *(number for number in self.former if number not in self.peers))


class NodeRow(Struct, frozen=True, kw_only=True):
    """A node that belongs to the group of all nodes."""

    number: int
    life: int
    start: int
    name: str
    tags: tuple[str, ...]
    memory_bytes: int
    file_bytes: int


class Change(Struct, frozen=True):
    """What an entry did to a stream."""

    before: StreamRow | None
    after: StreamRow | None


class MetaMachine:
    """The state after entry number `applied`. No group is ever used twice."""

    __slots__ = (
        "_next_group",
        "_skipped",
        "applied",
        "by_group",
        "epoch",
        "members_order",
        "nodes",
        "removed",
        "rows",
        "store_format",
    )

    def __init__(self) -> None:
        self.rows: dict[tuple[str, str], StreamRow] = {}
        self.by_group: dict[int, StreamRow] = {}
        self.nodes: dict[int, NodeRow] = {}
        self.removed: dict[int, int] = {}
        """Nodes that were taken out, with the start that is not to come back."""
        self.members_order = 0
        """The last entry that changed which nodes there are."""
        self.applied = 0
        self._next_group = FIRST_GROUP
        self.epoch = 0
        self.store_format = 1
        """The newest stored format that nodes may write."""
        self._skipped: list[int] = []
        """The first number of each skipped range."""

    def apply(self, index: int, entry: dict[str, Any]) -> Change | None:
        """Carries out an entry. What it did to a stream; None when there was nothing to do."""
        if index <= self.applied:
            return None
        self.applied = index
        match entry:
            case {"create": {"account": account, "config": config}}:
                return self._create(index, (account, config["name"]), entry["create"])
            case {"update": {"account": account, "config": config}}:
                return self._update(index, (account, config["name"]), config, entry["update"])
            case {"settled": {"account": account, "name": name, "order": order}}:
                before = self.rows.get((account, name))
                if before is None or before.order != order:
                    return None
                return self._put(before, replace(before, birth=(), order=0, former=(), origin=None))
            case {"filled": {"account": account, "name": name}}:
                before = self.rows.get((account, name))
                return None if before is None else self._put(before, replace(before, filling=0))
            case {"delete": {"account": account, "name": name}}:
                before = self.rows.pop((account, name), None)
                if before is None:
                    return None
                del self.by_group[before.group]
                return Change(before, None)
            case {"node": about}:
                self._admit(index, NodeRow(**about | {"tags": tuple(about["tags"])}))
                return None
            case {"remove_node": {"number": number}}:
                gone = self.nodes.pop(number, None)
                if gone is not None:
                    self.removed[number] = gone.start
                    self.members_order = index
                return None
            case {"nothing": {"epoch": epoch}} if epoch > self.epoch:
                self.epoch = epoch
                self._skipped.append(self._next_group)
                self._next_group += SKIPPED_GROUPS
                return None
            case {"nothing": {"store_format": store_format}}:
                self.store_format = max(self.store_format, store_format)
                return None
            case {"nothing": _}:
                return None
        raise ValueError(f"no entry looks like {entry!r}")

    def _create(self, index: int, key: tuple[str, str], about: Mapping[str, Any]) -> Change | None:
        if key in self.rows:
            return None
        row = _row({**about, "group": self._next_group, "version": index})
        self._next_group += 1
        return self._put(None, row)

    def _update(
        self, index: int, key: tuple[str, str], config: dict[str, Any], about: Mapping[str, Any]
    ) -> Change | None:
        before = self.rows.get(key)
        if before is None:
            return None
        after = replace(before, config=config, version=index)
        peers = about.get("peers")
        if peers is not None and tuple(peers) != before.peers:
            origin = before.origin or Origin(peers=before.peers, config=before.config, begun=about.get("begun", ""))
            after = replace(after, peers=tuple(peers), order=index, former=before.hosts, origin=origin)
        return self._put(before, after)

    def _put(self, before: StreamRow | None, after: StreamRow) -> Change:
        self.rows[after.account, after.config["name"]] = self.by_group[after.group] = after
        return Change(before, after)

    def _admit(self, index: int, node: NodeRow) -> None:
        if node.number not in self.nodes:
            self.members_order = index
        self.nodes[node.number] = node
        self.removed.pop(node.number, None)

    def has_ended(self, group: int) -> bool:
        """Whether there was a stream with this group, which an entry has removed."""
        is_skipped = any(first <= group < first + SKIPPED_GROUPS for first in self._skipped)
        return group < self._next_group and group not in self.by_group and not is_skipped

    @property
    def has_held_streams(self) -> bool:
        """Whether a stream was ever created."""
        return self._next_group > FIRST_GROUP

    def snapshot(self) -> str:
        """The whole state as text."""
        return json.dumps(
            {
                "version": VERSION,
                "applied": self.applied,
                "next_group": self._next_group,
                "streams": [_members(row) for row in self.rows.values()],
                "nodes": [_members(node) for node in self.nodes.values()],
                "removed": list(self.removed.items()),
                "members_order": self.members_order,
                "epoch": self.epoch,
                "store_format": self.store_format,
                "skipped": self._skipped,
            }
        )

    def restore(self, text: str) -> None:
        """Goes on from a snapshot. Raises ValueError for one of another version."""
        state = json.loads(text)
        if state["version"] != VERSION:
            raise ValueError(f"the list of streams has format version {state['version']}, wanted {VERSION}")
        self.applied = state["applied"]
        self._next_group = state["next_group"]
        self.rows = {(about["account"], about["config"]["name"]): _row(about) for about in state["streams"]}
        self.by_group = {row.group: row for row in self.rows.values()}
        self.nodes = {
            about["number"]: NodeRow(**about | {"tags": tuple(about["tags"])}) for about in state.get("nodes", ())
        }
        self.removed = dict(state.get("removed", ()))
        self.members_order = state.get("members_order", 0)
        self.store_format = state.get("store_format", 1)
        self.epoch, self._skipped = state.get("epoch", 0), state.get("skipped", [])


def _members(row: StreamRow | NodeRow | Origin) -> dict[str, Any]:
    members = {field_name: getattr(row, field_name) for field_name in row.__struct_fields__}
    if members.get("origin") is not None:
        members["origin"] = _members(members["origin"])
    return members


def _row(about: Mapping[str, Any]) -> StreamRow:
    """A row as JSON has it: lists instead of tuples, members left out that say nothing."""
    members = dict(about)
    for name in ("peers", "birth", "former"):
        if name in members:
            members[name] = tuple(tuple(each) if isinstance(each, list) else each for each in members[name])
    if members.get("origin") is not None:
        members["origin"] = Origin(**members["origin"] | {"peers": tuple(members["origin"]["peers"])})
    return StreamRow(**members)
