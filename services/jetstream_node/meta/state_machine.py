"""The deterministic state machine of the meta group: the cluster's nodes and stream assignments.

An entry is a JSON object with one field besides `by`, which identifies the proposer:

    {"create": {"account", "config", "created", "peers", "birth", "filling"}}   allocates the next group ID
    {"update": {"account", "config", "peers", "begun"}}   `peers` and the time `begun` only for a move
    {"settled": {"account", "name", "order"}}             a move is complete
    {"filled": {"account", "name"}}                       a restore is complete; the stream may serve
    {"delete": {"account", "name"}}
    {"node": {"number", "life", "start", "name", "tags", "memory_bytes", "file_bytes"}}
    {"remove_node": {"number"}}
    {"nothing": {}}                 a barrier: once it is applied, so are all earlier entries
    {"nothing": {"epoch"}}          after a recovery, skips group IDs that lost entries may have used
    {"nothing": {"store_format"}}   the operator has finalized an upgrade

A move is identified by the index of the entry that changed the peers (`order`). Until it completes, both the old and
the new peers host the stream, and the previous assignment is kept so that the move can be cancelled.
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
LEGACY_NODE_ID: Final = 1
"""The ID of a node whose store predates node IDs."""


class MoveOrigin(Struct, frozen=True, kw_only=True):
    """A stream's peers and configuration before a move, and the time the move began."""

    peers: tuple[int, ...]
    config: dict[str, Any]
    begun: str = ""


class StreamAssignment(Struct, frozen=True, kw_only=True):
    """A stream's record in the meta state. The field names are part of the stored format.

    `peers` are the assigned nodes. `birth` holds the initial voters as (node ID, storage epoch) and is cleared after a
    move. `order` is the log index of the move in progress, or 0; `former` are the hosts before that move. `version` is
    the log index of the current configuration. `filling` is the incarnation that is restoring a backup into the stream,
    or 0.
    """

    account: str
    group: int
    config: dict[str, Any]
    created: str
    peers: tuple[int, ...] = (LEGACY_NODE_ID,)
    birth: tuple[tuple[int, int], ...] = ()
    order: int = 0
    former: tuple[int, ...] = ()
    origin: MoveOrigin | None = None
    version: int = 0
    filling: int = 0

    @property
    def hosts(self) -> tuple[int, ...]:
        """The assigned peers and, during a move, the previous ones."""
        return (*self.peers, *(number for number in self.former if number not in self.peers))


class NodeRecord(Struct, frozen=True, kw_only=True):
    """A member of the meta group.

    `number` is its node ID, `life` its storage epoch and `start` its process incarnation.
    """

    number: int
    life: int
    start: int
    name: str
    tags: tuple[str, ...]
    memory_bytes: int
    file_bytes: int


class AssignmentChange(Struct, frozen=True):
    """A stream's assignment before and after an entry. None means that the stream does not exist."""

    before: StreamAssignment | None
    after: StreamAssignment | None


class MetaStateMachine:
    """The meta state as of log index `applied`. Group IDs are never reused."""

    __slots__ = (
        "_next_group",
        "_skipped",
        "applied",
        "assignments",
        "by_group",
        "epoch",
        "membership_index",
        "nodes",
        "removed",
        "store_format",
    )

    def __init__(self) -> None:
        self.assignments: dict[tuple[str, str], StreamAssignment] = {}
        self.by_group: dict[int, StreamAssignment] = {}
        self.nodes: dict[int, NodeRecord] = {}
        self.removed: dict[int, int] = {}
        """Removed nodes, each with the incarnation that must not rejoin."""
        self.membership_index = 0
        """Index of the last entry that added or removed a node."""
        self.applied = 0
        self._next_group = FIRST_GROUP
        self.epoch = 0
        self.store_format = 1
        """The newest stored format that nodes may write."""
        self._skipped: list[int] = []
        """The first group ID of each skipped range."""

    def apply(self, index: int, entry: dict[str, Any]) -> AssignmentChange | None:
        """Apply an entry. Return the stream change, or None if no stream changed."""
        if index <= self.applied:
            return None
        self.applied = index
        match entry:
            case {"create": {"account": account, "config": config}}:
                return self._create(index, (account, config["name"]), entry["create"])
            case {"update": {"account": account, "config": config}}:
                return self._update(index, (account, config["name"]), config, entry["update"])
            case {"settled": {"account": account, "name": name, "order": order}}:
                before = self.assignments.get((account, name))
                if before is None or before.order != order:
                    return None
                return self._put(before, replace(before, birth=(), order=0, former=(), origin=None))
            case {"filled": {"account": account, "name": name}}:
                before = self.assignments.get((account, name))
                return None if before is None else self._put(before, replace(before, filling=0))
            case {"delete": {"account": account, "name": name}}:
                before = self.assignments.pop((account, name), None)
                if before is None:
                    return None
                del self.by_group[before.group]
                return AssignmentChange(before, None)
            case {"node": params}:
                self._admit(index, NodeRecord(**params | {"tags": tuple(params["tags"])}))
                return None
            case {"remove_node": {"number": number}}:
                node = self.nodes.pop(number, None)
                if node is not None:
                    self.removed[number] = node.start
                    self.membership_index = index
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
        raise ValueError(f"unknown meta entry: {entry!r}")

    def _create(self, index: int, key: tuple[str, str], params: Mapping[str, Any]) -> AssignmentChange | None:
        if key in self.assignments:
            return None
        assignment = _parse_assignment({**params, "group": self._next_group, "version": index})
        self._next_group += 1
        return self._put(None, assignment)

    def _update(
        self, index: int, key: tuple[str, str], config: dict[str, Any], params: Mapping[str, Any]
    ) -> AssignmentChange | None:
        before = self.assignments.get(key)
        if before is None:
            return None
        after = replace(before, config=config, version=index)
        peers = params.get("peers")
        if peers is not None and tuple(peers) != before.peers:
            origin = before.origin or MoveOrigin(
                peers=before.peers, config=before.config, begun=params.get("begun", "")
            )
            after = replace(after, peers=tuple(peers), order=index, former=before.hosts, origin=origin)
        return self._put(before, after)

    def _put(self, before: StreamAssignment | None, after: StreamAssignment) -> AssignmentChange:
        self.assignments[after.account, after.config["name"]] = self.by_group[after.group] = after
        return AssignmentChange(before, after)

    def _admit(self, index: int, node: NodeRecord) -> None:
        if node.number not in self.nodes:
            self.membership_index = index
        self.nodes[node.number] = node
        self.removed.pop(node.number, None)

    def was_deleted(self, group: int) -> bool:
        """Return whether this group ID belonged to a stream that has been deleted."""
        is_skipped = any(first <= group < first + SKIPPED_GROUPS for first in self._skipped)
        return group < self._next_group and group not in self.by_group and not is_skipped

    @property
    def has_held_streams(self) -> bool:
        """Whether a stream was ever created."""
        return self._next_group > FIRST_GROUP

    def snapshot(self) -> str:
        """Serialize the state as JSON."""
        return json.dumps(
            {
                "version": VERSION,
                "applied": self.applied,
                "next_group": self._next_group,
                "streams": [_to_json(assignment) for assignment in self.assignments.values()],
                "nodes": [_to_json(node) for node in self.nodes.values()],
                "removed": list(self.removed.items()),
                "members_order": self.membership_index,
                "epoch": self.epoch,
                "store_format": self.store_format,
                "skipped": self._skipped,
            }
        )

    def restore(self, text: str) -> None:
        """Replace the state with a snapshot. Raise ValueError for an unsupported version."""
        state = json.loads(text)
        if state["version"] != VERSION:
            raise ValueError(f"the meta state has format version {state['version']}, expected {VERSION}")
        self.applied = state["applied"]
        self._next_group = state["next_group"]
        self.assignments = {
            (params["account"], params["config"]["name"]): _parse_assignment(params) for params in state["streams"]
        }
        self.by_group = {assignment.group: assignment for assignment in self.assignments.values()}
        self.nodes = {
            params["number"]: NodeRecord(**params | {"tags": tuple(params["tags"])})
            for params in state.get("nodes", ())
        }
        self.removed = dict(state.get("removed", ()))
        self.membership_index = state.get("members_order", 0)
        self.store_format = state.get("store_format", 1)
        self.epoch, self._skipped = state.get("epoch", 0), state.get("skipped", [])


def _to_json(source: StreamAssignment | NodeRecord | MoveOrigin) -> dict[str, Any]:
    values = {field_name: getattr(source, field_name) for field_name in source.__struct_fields__}
    if values.get("origin") is not None:
        values["origin"] = _to_json(values["origin"])
    return values


def _parse_assignment(params: Mapping[str, Any]) -> StreamAssignment:
    """Build an assignment from JSON, converting lists to tuples. Missing fields get their defaults."""
    values = dict(params)
    for name in ("peers", "birth", "former"):
        if name in values:
            values[name] = tuple(tuple(item) if isinstance(item, list) else item for item in values[name])
    if values.get("origin") is not None:
        values["origin"] = MoveOrigin(**values["origin"] | {"peers": tuple(values["origin"]["peers"])})
    return StreamAssignment(**values)
