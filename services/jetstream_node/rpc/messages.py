"""The wire format of RPCs between nodes.

A request is one line of JSON, followed by binary data for `LoadMessages`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

from msgspec import Raw, Struct, ValidationError, convert, field

from natsfleet.jetstream_node.backup.aborted_restores import RestoreNotice
from natsfleet.jetstream_node.backup.consumers import RestoreStep
from natsfleet.jetstream_node.meta.entries import Barrier, CompleteMove, MetaEntry, RecordConsumers
from natsfleet.jetstream_node.schema.config import StreamConsumerLimits
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.schema.info import StreamInfo
from natsfleet.shared.engine.commands import LoadResult
from natsfleet.shared.engine.operations import TierUsage
from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX
from natsfleet.shared.wire.go_json.decoding import variant_from_json
from natsfleet.shared.wire.go_json.fields import Inline, JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

T = TypeVar("T")


class Rpc(Struct, Generic[T], frozen=True, omit_defaults=True):
    """A call to the leader of a Raft group, with a result of type `T`."""

    is_retryable: ClassVar[bool] = True
    needs_serving: ClassVar[bool] = True
    """False for the calls of a restore, which precede serving clients, and for those that concern only the Raft group."""
    is_restore_step: ClassVar[bool] = False
    """The call changes a stream, and is valid only until the stream's restore ends."""
    may_take_long: ClassVar[bool] = False
    """The caller waits for as long as the leader says that it is busy."""

    @classmethod
    def result_type(cls) -> type[T]:
        """Return the type argument of the base class."""
        result: type[T] = cls.__dict__["__orig_bases__"][0].__args__[0]
        return result


class LedTotals(Struct, frozen=True):
    """The totals of an account's streams that a node leads."""

    tiers: list[TierUsage] = []


class TierReplicas(Struct, frozen=True):
    """Some fields of the `TierView` of a node's replicas, by group."""

    node_id: int
    object_bytes: dict[int, int]
    recalled: dict[int, int]
    local_bytes: dict[int, int]
    tiered_bytes: dict[int, int]


class DiskSpace(Struct, frozen=True):
    """The free space of a node's store."""

    node_id: int
    free_bytes: int


class IntactReplicas(Struct, frozen=True):
    """The groups of which a node still has every entry that it has ever confirmed."""

    node_id: int
    groups: frozenset[int]


class Erasure(Struct, frozen=True):
    """The secure deletes of a group up to a log index."""

    group: int
    index: int


class QuarantinedFile(Struct, frozen=True):
    """A path in a node's store that may hold the messages of a group, and that no secure delete changes."""

    node_id: int
    path: str


class Usage(Struct, frozen=True):
    """The stored bytes and the consumer count of one replica."""

    bytes: int
    consumers: int
    by_replicas: dict[int, int] | None = None
    """The consumers by their replica count, if the account has tiers."""


class Term(Struct, frozen=True):
    """The result of `GetTerm`."""

    term: int


class ConsumerConfigs(Struct, frozen=True):
    """Configurations by consumer name."""

    configs: dict[str, JsonObject]

    def find_exceeding(self, limits: StreamConsumerLimits) -> list[str]:
        """Return the sorted names of the consumers above `limits`. Raise ApiError if a configuration is malformed."""
        try:
            settings = convert(self.configs, dict[str, StreamConsumerLimits])
        except ValidationError as error:
            raise ApiError(ErrorCode.UNAVAILABLE, f"the stream's leader sent a malformed consumer: {error}") from None
        return sorted(name for name, each in settings.items() if limits.are_exceeded_by(each))


class Committed(Struct, frozen=True):
    """A meta log index at or after the committed entry."""

    index: int


class Sequences(Struct, frozen=True):
    """The result of `FindPayload`."""

    seqs: list[int]


class GetInfo(Rpc[StreamInfo], frozen=True, tag="describe"):
    """Get stream info in API format."""

    now: str
    """The time of the request."""
    versions: bool
    is_unused: bool = False
    """Describe the stream as it was created, without messages or consumers."""


class GetUsage(Rpc[Usage], frozen=True, tag="usage"):
    """Get the stream's share of the account's usage."""


class GetTerm(Rpc[Term], frozen=True, tag="term"):
    """Get the leader's Raft term, once a quorum has confirmed it."""

    needs_serving = False


class GetConsumers(Rpc[ConsumerConfigs], frozen=True, tag="consumers"):
    """Get the configurations of the stream's consumers."""

    exceeding: StreamConsumerLimits | None = None
    """Get only the consumers above these limits, and only the limited fields."""


class RestoreConsumer(Rpc[object], frozen=True, tag="order"):
    """Execute one step of restoring a consumer."""

    is_retryable = False
    needs_serving = False
    is_restore_step = True
    may_take_long = True

    step: Inline[RestoreStep]


class LoadMessages(Rpc[LoadResult], frozen=True, tag="restore"):
    """Store the backup messages that follow the JSON."""

    is_retryable = False
    needs_serving = False
    is_restore_step = True
    may_take_long = True


class MarkEmptied(Rpc[object], frozen=True, tag="emptied"):
    """Have a restored stream without messages report first sequence 1, as after a purge."""

    needs_serving = False
    is_restore_step = True


class BeginSwap(Rpc[object], frozen=True, tag="swap"):
    """Have the stream leave its publishes to its staged replacement, and answer those that it has taken."""


class FindPayload(Rpc[Sequences], frozen=True, tag="find"):
    """Find the messages with a payload among those that were stored between two times."""

    is_retryable = False
    may_take_long = True

    subjects: list[str]
    """Literal subjects, or filters if `has_filters` is set."""
    has_filters: bool
    digest: str
    start_ns: int
    end_ns: int
    stops_at_first: bool = False
    will_bytes: int = 0
    """If set, the messages are session records, and the payload is that of a will being published, with this size."""


class EraseCopies(Rpc[Erasure], frozen=True, tag="erase"):
    """Securely delete these messages of an MQTT stream, and all that it has removed earlier."""

    is_retryable = False
    may_take_long = True

    seqs: list[int]


class Commit(Rpc[Committed], frozen=True, tag="commit"):
    """Commit a meta entry."""

    is_retryable = False

    entry: Inline[MetaEntry]


class RpcRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The envelope of a request. `meta_index` is the sender's applied index.

    It carries a `call` for one `group` or for several `groups`, or it asks `hosts` to confirm that they have stopped
    serving `removed_group`. With `totals_of`, it asks for the totals of that account instead. That field comes with
    a call for no groups, and so do `wants_disk`, which asks for the `DiskSpace`, `intact_among`, which asks for the
    `IntactReplicas`, `erasure`, which `hosts` answer with whether they have finished it, `quarantine_of`, which asks for
    a `QuarantinedFile` of that group, `tiers_of`, which asks for the `TierReplicas`, and `restore`.

    With `accepts_busy`, a leader says each second that it is still working.
    """

    group: int | None = None
    groups: list[int] | None = None
    removed_group: int | None = field(default=None, name="left")
    hosts: list[int] = []
    totals_of: str | None = None
    wants_disk: bool = False
    intact_among: list[int] | None = None
    erasure: Erasure | None = None
    quarantine_of: int | None = None
    tiers_of: list[int] | None = None
    restore: RestoreNotice | None = None
    accepts_busy: bool = False
    meta_index: int = field(name="at")
    call: object = field(default=None, name="do")
    sender: int = field(name="from")
    meta_id: int


class RequestFailure(NamedTuple):
    """The fields of an API error."""

    code: int
    err_code: int
    description: str


class RpcResponse(Struct, frozen=True, omit_defaults=True):
    """The envelope of a response. For several groups, the encoded `result` is keyed by group."""

    sender: int = field(default=0, name="by")
    result: Raw = field(default=Raw(b"null"), name="done")
    error: RequestFailure | None = field(default=None, name="refused")


def decode_call(call: object) -> Rpc[Any]:
    """Decode the call in a request. Raise ApiError if this build does not know it."""
    try:
        decoded: Rpc[Any] = variant_from_json(
            call,
            GetInfo
            | GetUsage
            | GetTerm
            | GetConsumers
            | RestoreConsumer
            | LoadMessages
            | MarkEmptied
            | BeginSwap
            | FindPayload
            | EraseCopies
            | Commit,
        )
    except ValueError:
        raise ApiError(ErrorCode.BAD_REQUEST, f"unknown RPC: {call!r}") from None
    return decoded


def decode_peer_call(call: object) -> Rpc[Any]:
    """Like `decode_call`, but also raise ApiError for a call that only the leader itself may make."""
    decoded = decode_call(call)
    if isinstance(decoded, Commit) and not _may_be_proposed_by_peer(decoded.entry):
        raise ApiError(ErrorCode.BAD_REQUEST, f"a peer may not propose this {type(decoded.entry).__name__} entry")
    return decoded


def _may_be_proposed_by_peer(entry: MetaEntry) -> bool:
    """Every node applies a committed entry unchecked, so a peer may send only those that need no validation."""
    if isinstance(entry, Barrier):
        return not entry.epoch and 0 <= entry.store_format <= STORE_FORMAT_MAX
    return isinstance(entry, CompleteMove | RecordConsumers)


def decode_responses(responses: Iterable[bytes]) -> Iterator[RpcResponse]:
    """Decode the envelopes of responses. One that is malformed counts as lost."""
    for response in responses:
        try:
            envelope = decode_json(response, RpcResponse)
        except InvalidJsonError:
            continue
        yield envelope


def decode_results(responses: Iterable[bytes], kind: type[T]) -> Iterator[T]:
    """Decode the results in responses. One that is malformed or missing counts as lost."""
    for response in decode_responses(responses):
        try:
            result = decode_json(bytes(response.result), kind)
        except InvalidJsonError:
            continue
        yield result
