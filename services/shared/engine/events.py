"""Events that the forwarding engine reports to the control plane.

The native module returns tagged tuples (`engine/py/src/events.rs`). Field order here must match theirs.
Accounts are identified by number, connections by `cid`.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias, get_args

from msgspec import Struct, convert

from services.shared.engine.handover import AcceptInfo
from services.shared.engine.views import SubscriptionView, Traffic
from services.shared.wire.close_reasons import CloseReason


class _Tagged(Struct, frozen=True, tag=True, array_like=True, forbid_unknown_fields=True):
    """Decoded from a tuple whose first item is the class name."""


class ConnectionAccepted(_Tagged, frozen=True):
    """The engine accepted a socket from one of its listeners."""

    cid: int
    accepted: AcceptInfo


class ConnectReceived(_Tagged, frozen=True):
    """A CONNECT needs authentication. The connection is paused until the control plane admits or closes it."""

    cid: int
    json: bytes
    accepted: AcceptInfo | None


class ClientAdmitted(_Tagged, frozen=True):
    """The engine admitted an anonymous client without consulting the control plane."""

    cid: int
    account: int


class ClientInfoReceived(_Tagged, frozen=True):
    """A client sent INFO."""

    cid: int
    json: bytes


class PeerInfoReceived(_Tagged, frozen=True):
    """A route, gateway, leafnode or role link sent INFO."""

    cid: int
    json: bytes


class PeerErrorReceived(_Tagged, frozen=True):
    """A leafnode sent -ERR."""

    cid: int
    text: bytes


class FinalStats(NamedTuple):
    """A connection's counters at the time it closed."""

    traffic: Traffic = Traffic(0, 0, 0, 0)
    stalls: int = 0
    subscriptions: int = 0
    pending_bytes: int = 0
    opened_ns: int = 0
    last_input_ns: int = 0
    rtt_ns: int = 0


class ConnectionClosed(_Tagged, frozen=True):
    """A connection closed. `metadata` is empty unless it had been admitted."""

    cid: int
    account: int
    reason: CloseReason
    detail: str
    stats: FinalStats
    subscriptions: list[SubscriptionView]
    metadata: bytes
    accepted: AcceptInfo | None


class Delivery(_Tagged, frozen=True):
    """A message for the control-plane subscription with this `tag`. `data` is the header block followed by the payload."""

    tag: int
    account: int
    sender: int
    subject: bytes
    reply: bytes
    header_bytes: int
    data: bytes

    @property
    def headers(self) -> bytes:
        """The raw header block; empty if the message has none."""
        return self.data[: self.header_bytes]

    @property
    def payload(self) -> bytes:
        """The message without its header block."""
        return self.data[self.header_bytes :]


class TracedConnection(NamedTuple):
    """A connection on the path of a traced message. `error` says why the message or its trace stopped there."""

    kind: str
    cid: int
    name: str
    error: str


class EgressStep(_Tagged, frozen=True):
    """A traced message matched a subscription or another server. `account` is None for a route or gateway."""

    account: int | None
    connection: TracedConnection
    subject: bytes
    queue: bytes
    hop: bytes


class StreamExportStep(_Tagged, frozen=True):
    """A traced message entered `account` through a stream export."""

    account: int
    to_subject: bytes


class ServiceImportStep(_Tagged, frozen=True):
    """A traced request entered `account` through a service import."""

    account: int
    from_subject: bytes
    to_subject: bytes


TraceStep: TypeAlias = EgressStep | StreamExportStep | ServiceImportStep


class TraceSubjects(NamedTuple):
    """The `Nats-Trace-Dest` subject, and the message's subject before and after mapping."""

    destination: bytes
    published: bytes
    mapped: bytes


class TraceIngress(_Tagged, frozen=True):
    """A traced message came from a client or another server."""

    connection: TracedConnection
    account: int
    subjects: TraceSubjects
    headers: bytes
    size_bytes: int
    gzip: bool


class TracingRole(_Tagged, frozen=True):
    """A traced message came over role link `cid` from a router that awaits a report for its trace `id`."""

    cid: int
    id: int


class TraceReported(_Tagged, frozen=True):
    """Another process of this node sent its steps of a trace, as a JSON array."""

    id: int
    steps: bytes


class MessageTraced(_Tagged, frozen=True):
    """The engine routed a traced message. `awaited` reports will follow."""

    id: int
    origin: TraceIngress | TracingRole
    awaited: int
    steps: list[TraceStep]
    omitted_steps: int


class PermissionViolation(_Tagged, frozen=True):
    """The engine denied a publish or a subscription."""

    cid: int
    kind: Literal["publish", "reply", "subscribe"]
    subject: bytes
    queue: bytes
    sid: bytes


class AutoUnsubscribed(_Tagged, frozen=True):
    """A subscription reached the message limit of its UNSUB."""

    cid: int
    sid: bytes
    limit: int


class UnknownAccountUsed(_Tagged, frozen=True):
    """Another server uses an account that is not registered. The gateway `paused_cid` waits for `resume_peer`."""

    name: bytes
    paused_cid: int | None


class Requestor(NamedTuple):
    """The client that sent a sampled service request. `info` is JSON."""

    info: bytes
    rtt_ns: int
    trace_headers: bytes


class Responder(NamedTuple):
    """The local client that responded to a sampled service request."""

    cid: int
    metadata: bytes
    rtt_ns: int


class LatencySampled(_Tagged, frozen=True):
    """A service request with latency tracking ended with this HTTP-style `status`."""

    account: int
    results_subject: bytes
    status: int
    requestor: Requestor
    elapsed_ns: int
    responder: Responder | None
    reply: bytes


class RemoteRequestAnswered(_Tagged, frozen=True):
    """A client answered a latency-tracked request that arrived from another server `elapsed_ns` earlier."""

    account: int
    reply: bytes
    elapsed_ns: int
    responder: Responder


class InterestChanged(_Tagged, frozen=True):
    """A watched subject gained its first subscriber or lost its last."""

    watch: int
    interested: bool


class SlowConsumer(_Tagged, frozen=True):
    """A log line about a connection that does not keep up with its output."""

    cid: int
    text: str


class ProtocolTrace(_Tagged, frozen=True):
    """One protocol line for the trace log (`-V`)."""

    cid: int
    arrow: str
    line: bytes
    payload: bytes | None


class MqttSessionRequested(_Tagged, frozen=True):
    """An MQTT client was authenticated. `MqttSessionEnded` always follows. `will` is opaque, and empty for none."""

    cid: int
    account: int
    client_id: str
    clean_start: bool
    expiry_s: int
    will: bytes
    will_delay_s: int


class RequestedSubscription(NamedTuple):
    """A valid and permitted topic filter. `options` is the options byte of SUBSCRIBE, with the granted QoS."""

    filter: str
    options: int
    identifier: int
    subjects: tuple[str, ...]
    is_shared: bool


class MqttSubscribeReceived(_Tagged, frozen=True):
    """An MQTT client sent SUBSCRIBE. Its input is paused until the change is applied."""

    cid: int
    subscriptions: list[RequestedSubscription]


class MqttUnsubscribeReceived(_Tagged, frozen=True):
    """An MQTT client sent UNSUBSCRIBE. Its input is paused until the change is applied."""

    cid: int
    filters: list[str]


class MqttSessionEnded(_Tagged, frozen=True):
    """An MQTT connection has closed and its last writes have ended. `expiry_s` is set if DISCONNECT changed it."""

    cid: int
    publishes_will: bool
    expiry_s: int | None
    failure: str


MqttEvent: TypeAlias = MqttSessionRequested | MqttSubscribeReceived | MqttUnsubscribeReceived | MqttSessionEnded

Event: TypeAlias = (
    ConnectionAccepted
    | ConnectReceived
    | ClientAdmitted
    | ClientInfoReceived
    | PeerInfoReceived
    | PeerErrorReceived
    | ConnectionClosed
    | Delivery
    | MessageTraced
    | TraceReported
    | PermissionViolation
    | AutoUnsubscribed
    | UnknownAccountUsed
    | LatencySampled
    | RemoteRequestAnswered
    | InterestChanged
    | SlowConsumer
    | ProtocolTrace
    | MqttEvent
)

_TYPES: Final[dict[object, type[Event]]] = {kind.__struct_config__.tag: kind for kind in get_args(Event)}


def decode_event(raw: tuple[object, ...]) -> Event:
    """Convert a tuple from the native module, checking every field's type."""
    return convert(raw, _TYPES[raw[0]])
