"""The announcement that each JetStream node broadcasts about once a second and whenever its state changes."""

from __future__ import annotations

import hashlib
import json
from typing import Any, Final

from msgspec import Struct

from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL
from services.shared.wire.json_text import encode_json

_NODE_ID_BYTES: Final = 4


class Announcement(Struct, frozen=True, kw_only=True):
    """A node's announced state. The field names are part of the wire format.

    `number` is the node ID. `life` is the storage epoch, which changes when the WAL is lost or corrupt. `start` is the
    process incarnation. `follows` is the bootstrap vote and `leader` the meta leader, 0 for none. `knows` is true for a
    member of the meta group, `leaves` on shutdown, and `has_data` once the meta group `meta_id` has held a stream.
    """

    number: int
    life: int
    start: int
    name: str
    server_id: str
    cluster: str
    domain: str
    tags: tuple[str, ...]
    memory_bytes: int
    file_bytes: int
    follows: int = 0
    knows: bool = False
    leader: int = 0
    leaves: bool = False
    meta_id: int = 0
    has_data: bool = False
    protocol: int = CLUSTER_PROTOCOL
    store_format_max: int = 1

    @property
    def peer(self) -> tuple[int, int]:
        """The node's identity in new Raft groups: (node ID, storage epoch)."""
        return self.number, self.life

    def encode(self) -> bytes:
        """Encode the announcement as JSON."""
        return encode_json({name: getattr(self, name) for name in _FIELDS})


_FIELDS: Final = Announcement.__struct_fields__
_TYPES: Final[dict[str, type]] = {
    "name": str,
    "server_id": str,
    "cluster": str,
    "domain": str,
    "tags": list,
    "knows": bool,
    "leaves": bool,
    "has_data": bool,
}
"""Types of the non-integer fields."""


def decode_announcement(data: bytes) -> Announcement | None:
    """Decode an announcement, or return None if it is malformed.

    Unknown fields and missing optional fields are tolerated, for rolling upgrades.
    """
    try:
        decoded: Any = json.loads(data)
    except (ValueError, RecursionError):
        return None
    if not isinstance(decoded, dict):
        return None
    known = {name: decoded[name] for name in _FIELDS if name in decoded}
    if any(type(value) is not _TYPES.get(name, int) for name, value in known.items()):
        return None
    if not all(isinstance(tag, str) for tag in known.get("tags", ())):
        return None
    try:
        announcement = Announcement(**known | {"tags": tuple(known.get("tags", ()))})
    except TypeError:
        return None  # a required field is missing
    return announcement if announcement.number > 0 else None


def derive_node_id(name: str) -> int:
    """Derive a new node's ID from its name. The result is never 0, which means no node."""
    digest = hashlib.sha256(name.encode()).digest()
    return int.from_bytes(digest[:_NODE_ID_BYTES]) or 1
