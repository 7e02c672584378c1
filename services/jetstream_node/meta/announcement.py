"""The announcement that each JetStream node broadcasts about once a second and whenever its state changes."""

from __future__ import annotations

import hashlib
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct, field

from natsfleet.jetstream_node.meta.entries import Voter
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.go_json.fields import OmitDefault
from natsfleet.shared.wire.internal_subjects import CLUSTER_PROTOCOL
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

_NODE_ID_BYTES: Final = 4

# Peers pass these numbers to the engine and store them in the meta log.
_Uint32: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 32)]
_Uint63: TypeAlias = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class Announcement(Struct, frozen=True, kw_only=True):
    """A node's announced state. The JSON keys are part of the wire format.

    `storage_epoch` changes when the WAL is lost or corrupt, and `incarnation` on every start. `voted_for` is the
    bootstrap vote and `leader` the meta leader, 0 for none. `is_member` refers to the meta group `meta_id`, and
    `has_data` is true once that group has held a stream.
    """

    node_id: _Uint32 = field(name="number")
    storage_epoch: _Uint32 = field(name="life")
    incarnation: _Uint63 = field(name="start")
    name: str
    server_id: str
    cluster: str
    domain: str
    tags: tuple[str, ...] = ()
    memory_bytes: _Uint63
    file_bytes: _Uint63
    voted_for: _Uint32 = field(default=0, name="follows")
    is_member: bool = field(default=False, name="knows")
    leader: _Uint32 = 0
    is_leaving: bool = field(default=False, name="leaves")
    meta_id: _Uint63 = 0
    has_data: bool = False
    protocol: int = CLUSTER_PROTOCOL
    store_format_max: _Uint32 = 1
    store_format: _Uint32 = 0
    """The format that this node writes, or is about to convert to. It is 0 while the node knows of no stream."""
    guest_of: str = ""
    """The cluster whose meta group this node has joined, unless that is its own."""
    has_gateway: bool = False
    lacks_gateways: bool = False
    """Another node of this cluster cannot exchange JetStream traffic with other clusters."""
    members: dict[_Uint32, str] = {}
    """The cluster of each node ID in the meta state. A gateway rejects a duplicate name, so that node may be unheard."""
    removed: dict[_Uint32, _Uint63] = {}
    """From the meta leader: the incarnation of each removed node. One that was unreachable learns of its removal here."""
    max_ha_assets: int = 0
    disconnected_accounts: tuple[str, ...] = ()
    """Accounts whose stream leaders should be elsewhere (`jetstream_cluster_migrate`)."""
    is_stalled: bool = False
    """The node's disk is slow or hung, so leaders and readers should be elsewhere."""
    is_stopping: bool = False
    """The node is in lame duck mode or shuts down, so it is the last choice for a replica."""
    is_low_on_memory: bool = False
    """The node gets no new replica, and its streams take no new subjects and consumers."""
    follows_claims: bool = False
    """Sent for release 1.2.0, which uses no claims while a member lacks it."""
    removes_nodes: bool = False
    """Sent for release 1.2.0, which prefers such a meta leader for `natsfleet admin remove`."""
    has_own_jetstream: bool = False
    """The node answers API requests itself, so its peers need not wait for a hub."""
    declarations: str = ""
    """A digest of the streams that the node's configuration declares. Empty if there are none."""
    template: str | None = None
    """The same for the hub's side of the edge template. None until the node has read it, and from release 1.2.0."""
    store_id: OmitDefault[_Uint63] = 0
    """Tells the node's store from a copy of its files. Only a node with tiers has one."""
    tier_places: OmitDefault[dict[str, _Uint63]] = {}
    """The number that the node has read in each of its tiers. Nodes with the same number share that storage."""

    @property
    def home(self) -> str:
        """The cluster that this node's meta group is named after."""
        return self.guest_of or self.cluster

    @property
    def is_guest(self) -> bool:
        """Whether this node belongs to the meta group of another cluster."""
        return self.home != self.cluster

    @property
    def peer(self) -> Voter:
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
        announcement = decode_json(data, Announcement)
    except InvalidJsonError:
        return None
    return announcement if announcement.node_id > 0 else None


def derive_node_id(name: str) -> int:
    """Derive a new node's ID from its name. The result is never 0, which means no node."""
    digest = hashlib.sha256(name.encode()).digest()
    return int.from_bytes(digest[:_NODE_ID_BYTES]) or 1
