"""Entries of the meta group's log. Tags and JSON keys are part of the stored format.

An entry is a JSON object with its tag and the key `by`, which identifies the proposer.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct, field

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.shared.wire.go_json.decoding import variant_from_json
from natsfleet.shared.wire.go_json.fields import Inline, OmitDefault

LEGACY_NODE_ID: Final = 1
"""The ID of a node whose store predates node IDs."""

Voter: TypeAlias = tuple[int, int]
"""A node ID and its storage epoch, as the meta log stores them. The epoch changes when the node loses its WAL."""

ConsumerRecord: TypeAlias = dict[str, str]
"""The creation times of consumers by their names. The time tells a consumer from a later one of the same name."""


class NodeRecord(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A member of the meta group. `cluster` needs format 2, and is empty in the group's home cluster."""

    node_id: int = field(name="number")
    storage_epoch: int = field(name="life")
    incarnation: int = field(name="start")
    name: str
    tags: tuple[str, ...]
    memory_bytes: int
    file_bytes: int
    cluster: str = ""


class CreateStream(Struct, frozen=True, tag="create", forbid_unknown_fields=True):
    """Create a `StreamAssignment` with the next group ID."""

    account: str
    config: StreamConfig
    created: str
    peers: tuple[int, ...] = (LEGACY_NODE_ID,)
    initial_voters: tuple[Voter, ...] = field(default=(), name="birth")
    restorer: int = field(default=0, name="filling")
    final_config: OmitDefault[StreamConfig | None] = None


class UpdateStream(Struct, frozen=True, tag="update", omit_defaults=True):
    """Replace a stream's configuration. `peers` and the time `started` are set only for a move.

    The `abandoned` hosts lose their replicas at once, and not when the move is complete. They need format 6.
    The move does not wait for the `absent` peers, which get seats. They need format 12.
    """

    account: str
    config: StreamConfig
    peers: tuple[int, ...] | None = None
    started: str = field(default="", name="begun")
    abandoned: tuple[int, ...] = ()
    absent: tuple[int, ...] = ()


class CompleteMove(Struct, frozen=True, tag="settled"):
    """Release the previous hosts, unless a later move has begun."""

    account: str
    name: str
    move_index: int = field(name="order")


class CompleteRestore(Struct, frozen=True, tag="filled"):
    """Let a restored stream serve clients."""

    account: str
    name: str


class ActivateReplacement(Struct, frozen=True, tag="replace", omit_defaults=True):
    """Give the staged stream `name` its final configuration, and delete the stream that had that name. Needs format 9.

    `cutoff_ns` is that of `DeleteStream`.
    """

    account: str
    name: str
    cutoff_ns: int = 0


class RecordBackup(Struct, frozen=True, tag="backed_up"):
    """Note that a backup of these accounts has succeeded at a Unix time. Needs format 9."""

    accounts: tuple[str, ...]
    time_s: int


class DeleteStream(Struct, frozen=True, tag="delete", omit_defaults=True):
    """Delete a stream. Its group ID is never reused.

    A replica with a message from after `cutoff_ns` has missed the deletion. That field needs format 13.
    """

    account: str
    name: str
    cutoff_ns: int = 0


class RecordConsumers(Struct, frozen=True, tag="consumers"):
    """Replace the record of a stream's consumers. It is empty if the stream has `too_many`. Needs format 12."""

    group: int
    consumers: ConsumerRecord = {}
    too_many: bool = False


class DeleteConsumer(Struct, frozen=True, tag="delete_consumer"):
    """Have a stream's leader delete a consumer. Needs format 12."""

    group: int
    name: str
    created: str


class ForgetOrphans(Struct, frozen=True, tag="forget_orphans"):
    """Note that the origins of these removed mirrors and sources keep no consumer for them. Needs format 13."""

    ids: tuple[str, ...]


class TierNode(Struct, frozen=True):
    """A process that may write to the tiers, and the ID of the store that it runs on."""

    node_id: int
    incarnation: int
    store_id: int


class TierOwner(Struct, frozen=True, kw_only=True):
    """The ID under which this cluster keeps objects in its tiers, or 0. Each generation has a random `token`.

    The leader renews it within `interval_ns`. While it `is_claim`, its `nodes` may not use the ID yet.
    """

    id: int = 0
    generation: int = 0
    token: int = 0
    nodes: tuple[TierNode, ...] = ()
    interval_ns: int = 0
    is_claim: bool = False


class SetTierOwner(Struct, frozen=True, tag="tier_owner"):
    """Replace the owner of the previous generation, and no other. Needs format 13."""

    owner: Inline[TierOwner]


class BeginPurge(Struct, frozen=True, tag="purge"):
    """Note that all streams which the account has now are to be deleted. Needs format 11."""

    account: str


class CompletePurge(Struct, frozen=True, tag="purged"):
    """End the purge of the groups `below` this ID, unless a later one includes more. Needs format 11."""

    account: str
    below: int


class PutNode(Struct, frozen=True, tag="node"):
    """Add a node or update its record."""

    node: Inline[NodeRecord]


class RemoveNode(Struct, frozen=True, tag="remove_node"):
    """Remove a node. It can rejoin after a restart, and restarts by itself if it has missed this entry."""

    node_id: int = field(name="number")


class Barrier(Struct, frozen=True, tag="nothing", omit_defaults=True):
    """Once it is applied, so are all earlier entries.

    After a recovery, `epoch` skips the group IDs that lost entries may have used. `store_format` finalizes an upgrade.
    """

    epoch: int = 0
    store_format: int = 0


MetaEntry: TypeAlias = (
    CreateStream
    | UpdateStream
    | CompleteMove
    | CompleteRestore
    | ActivateReplacement
    | RecordBackup
    | DeleteStream
    | RecordConsumers
    | DeleteConsumer
    | ForgetOrphans
    | SetTierOwner
    | BeginPurge
    | CompletePurge
    | PutNode
    | RemoveNode
    | Barrier
)


def decode_entry(value: object) -> MetaEntry:
    """Convert parsed JSON. Raise ValueError if this build does not know the entry."""
    try:
        entry: MetaEntry = variant_from_json(value, MetaEntry)
    except ValueError as error:
        raise ValueError(f"unknown meta entry: {value!r}: {error}") from None
    return entry
