"""Bodies of API requests."""

from __future__ import annotations

from msgspec import Struct

from natsfleet.jetstream_node.schema.config import ConsumerConfig, Placement, StreamConfig
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.wire.go_json.fields import Time, Uint64


class StreamConfigRequest(StreamConfig, frozen=True):
    """`STREAM.CREATE` and `STREAM.UPDATE`."""

    pedantic: bool = False

    def to_config(self) -> StreamConfig:
        """Return the configuration without the request's options."""
        return StreamConfig(**{name: getattr(self, name) for name in StreamConfig.__struct_fields__})


class GivenStorage(Struct, frozen=True):
    """The storage type in a `STREAM.CREATE` request, before the default is applied."""

    storage: str = ""


class StreamNames(Struct, frozen=True):
    """`STREAM.NAMES`."""

    go_type = "JSApiStreamNamesRequest"

    offset: int = 0
    subject: str = ""


class StreamList(StreamNames, frozen=True):
    """`STREAM.LIST`."""

    go_type = "JSApiStreamListRequest"


class StreamInfoOptions(Struct, frozen=True):
    """`STREAM.INFO`."""

    go_type = "JSApiStreamInfoRequest"

    offset: int = 0
    deleted_details: bool = False
    subjects_filter: str = ""

    def to_call(self) -> queries.InfoRequest:
        return queries.InfoRequest(self.deleted_details, self.subjects_filter, max(self.offset, 0))


class Purge(Struct, frozen=True):
    """`STREAM.PURGE`."""

    go_type = "JSApiStreamPurgeRequest"

    seq: Uint64 = 0
    filter: str = ""
    keep: Uint64 = 0

    def to_call(self) -> commands.Purge:
        return commands.Purge(self.seq, self.filter, self.keep)


class GetMessage(Struct, frozen=True):
    """`STREAM.MSG.GET`. It has the fields of a direct get, but supports no batch."""

    go_type = "JSApiMsgGetRequest"

    seq: Uint64 = 0
    last_by_subj: str = ""
    next_by_subj: str = ""
    batch: int = 0
    max_bytes: int = 0
    start_time: Time = ""
    multi_last: list[str] = []
    up_to_seq: Uint64 = 0
    up_to_time: Time = ""
    no_hdr: bool = False

    def to_call(self) -> queries.Message:
        return queries.Message(self.seq, self.last_by_subj, self.next_by_subj, self.start_time, self.no_hdr)


class DeleteMessage(Struct, frozen=True):
    """`STREAM.MSG.DELETE`."""

    go_type = "JSApiMsgDeleteRequest"

    seq: Uint64 = 0
    no_erase: bool = False

    def to_call(self) -> commands.DeleteMessage:
        return commands.DeleteMessage(self.seq, self.no_erase)


class Snapshot(Struct, frozen=True):
    """`STREAM.SNAPSHOT`."""

    go_type = "JSApiStreamSnapshotRequest"

    deliver_subject: str = ""
    no_consumers: bool = False
    chunk_size: int = 0
    window_size: int = 0
    jsck: bool = False


class AccountBackup(Struct, frozen=True):
    """`ACCOUNT.BACKUP`. `succeeded` names the accounts that `natsfleet backup` has just copied without a failure."""

    succeeded: list[str] = []


class Restore(Struct, frozen=True):
    """`STREAM.RESTORE`. `state` is checked after the upload."""

    go_type = "JSApiStreamRestoreRequest"

    config: StreamConfigRequest = StreamConfigRequest()
    state: object = None


class CreateConsumer(Struct, frozen=True):
    """`CONSUMER.CREATE` and `CONSUMER.DURABLE.CREATE`."""

    go_type = "CreateConsumerRequest"

    stream_name: str = ""
    config: ConsumerConfig = ConsumerConfig()
    action: str = ""
    pedantic: bool = False


class ConsumerList(Struct, frozen=True):
    """`CONSUMER.NAMES` and `CONSUMER.LIST`."""

    go_type = "JSApiConsumersRequest"

    offset: int = 0


class Pause(Struct, frozen=True):
    """`CONSUMER.PAUSE`."""

    go_type = "JSApiConsumerPauseRequest"

    pause_until: Time = ""


class Unpin(Struct, frozen=True):
    """`CONSUMER.UNPIN`."""

    go_type = "JSApiConsumerUnpinRequest"

    group: str = ""


class Reset(Struct, frozen=True):
    """`CONSUMER.RESET`."""

    go_type = "JSApiConsumerResetRequest"

    seq: Uint64 = 0


class StepDown(Struct, frozen=True):
    """`LEADER.STEPDOWN` of a stream, a consumer or the meta group."""

    go_type = "JSApiLeaderStepdownRequest"

    placement: Placement = Placement()


class RemovePeer(Struct, frozen=True):
    """`STREAM.PEER.REMOVE` and `STREAM.PEER.EVACUATE`."""

    go_type = "JSApiStreamRemovePeerRequest"

    peer: str = ""
    force: bool = False
    """A removal may give up the messages that only nodes that are down have. nats-server lacks this field."""


class RemoveServer(Struct, frozen=True):
    """`SERVER.REMOVE` and `SERVER.EVACUATE`."""

    go_type = "JSApiMetaServerRemoveRequest"

    peer: str = ""
    peer_id: str = ""
    force: bool = False
    """As in `RemovePeer`."""


class MoveStream(Struct, frozen=True):
    """`ACCOUNT.STREAM.MOVE`. `cluster` and `domain` qualify `server`; `tags` apply to this move only."""

    go_type = "JSApiMetaServerStreamMoveRequest"

    server: str = ""
    cluster: str = ""
    domain: str = ""
    tags: tuple[str, ...] = ()


class MetaRescue(Struct, frozen=True):
    """`META.RESCUE`."""

    go_type = "JSApiMetaRescueRequest"

    quorum_needed: int = 0
