"""The announcement that each JetStream node broadcasts about once a second and whenever its state changes."""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec
from msgspec import Struct, field

from services.jetstream_node.schema.encoding import to_json
from services.shared.engine.streams import PeerId
from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL
from services.shared.wire.json_text import encode_json

_NODE_ID_BYTES: Final = 4


class Announcement(Struct, frozen=True, kw_only=True):
    """A node's announced state. The JSON keys are part of the wire format.

    `storage_epoch` changes when the WAL is lost or corrupt, and `incarnation` on every start. `voted_for` is the
    bootstrap vote and `leader` the meta leader, 0 for none. `is_member` refers to the meta group `meta_id`, and
    `has_data` is true once that group has held a stream.
    """

    node_id: int = field(name="number")
    storage_epoch: int = field(name="life")
    incarnation: int = field(name="start")
    name: str
    server_id: str
    cluster: str
    domain: str
    tags: tuple[str, ...] = ()
    memory_bytes: int
    file_bytes: int
    voted_for: int = field(default=0, name="follows")
    is_member: bool = field(default=False, name="knows")
    leader: int = 0
    is_leaving: bool = field(default=False, name="leaves")
    meta_id: int = 0
    has_data: bool = False
    protocol: int = CLUSTER_PROTOCOL
    store_format_max: int = 1
    store_format: int = 0
    """The meta group's format, or 0 while this node does not know it."""
    guest_of: str = ""
    """The cluster whose meta group this node has joined, unless that is its own."""
    has_gateway: bool = False
    lacks_gateways: bool = False
    """Another node of this cluster cannot exchange JetStream traffic with other clusters."""
    members: dict[int, str] = {}
    """The cluster of each node ID in the meta state. A gateway rejects a duplicate name, so that node may be unheard."""
    max_ha_assets: int = 0
    disconnected_accounts: tuple[str, ...] = ()
    """Accounts whose stream leaders should be elsewhere (`jetstream_cluster_migrate`)."""

    @property
    def home(self) -> str:
        """The cluster that this node's meta group is named after."""
        return self.guest_of or self.cluster

    @property
    def is_guest(self) -> bool:
        """Whether this node belongs to the meta group of another cluster."""
        return self.home != self.cluster

    @property
    def peer(self) -> PeerId:
        """The node's identity in new Raft groups: (node ID, storage epoch)."""
        return self.node_id, self.storage_epoch

    def encode(self) -> bytes:
        """Encode the announcement as JSON."""
        return encode_json(to_json(self))


def decode_announcement(data: bytes) -> Announcement | None:
    """Decode an announcement, or return None if it is malformed.

    Unknown fields and missing optional fields are tolerated, for rolling upgrades.
    """
    try:
        announcement = msgspec.json.decode(data, type=Announcement)
    except (ValueError, RecursionError):
        return None
    return announcement if announcement.node_id > 0 else None


def derive_node_id(name: str) -> int:
    """Derive a new node's ID from its name. The result is never 0, which means no node."""
    digest = hashlib.sha256(name.encode()).digest()
    return int.from_bytes(digest[:_NODE_ID_BYTES]) or 1
