"""Subjects and payloads of JetStream advisories. The sender adds the ID and the timestamp."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.schema.info import ClusterInfo
from natsfleet.shared.engine.commands import SequenceRange
from natsfleet.shared.engine.stream_events import Notification
from natsfleet.shared.system.jetstream_status import MetaClusterInfo, PeerInfo
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.json_text import encode_json

_PREFIX: Final = "$JS.EVENT.ADVISORY"
_TYPE: Final = "io.nats.jetstream"


class ClientInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The client of an API request. Behind an import, `acc` is its own account and `svc` the exporting one."""

    start: str = ""
    host: str = ""
    id: int = 0
    acc: str
    svc: str = ""
    user: str = ""
    name: str = ""
    lang: str = ""
    ver: str = ""
    rtt: int = 0
    server: str = ""
    cluster: str = ""
    issuer_key: str = ""
    name_tag: str = ""
    tags: tuple[str, ...] = ()
    kind: str = ""
    client_type: str = ""
    client_id: str = ""


class Advisory(Struct, frozen=True, kw_only=True):
    """An unsent advisory. If `account` is set, a copy naming that account also goes to the system account."""

    subject: str
    kind: str
    payload: Mapping[str, object]
    account: str = ""

    def encode(self, *, advisory_id: str, timestamp: str, domain: str, in_system: bool = False) -> bytes:
        """Encode the advisory as JSON."""
        head = {"type": f"{_TYPE}.advisory.v1.{self.kind}", "id": advisory_id, "timestamp": timestamp}
        head |= {"account": self.account} if in_system else {}
        return encode_json(head | dict(self.payload) | ({"domain": domain} if domain else {}))


def stream_action(stream: str, action: str) -> Advisory:
    """Build the advisory for a stream `create`, `modify` or `delete` action."""
    event = {"create": "CREATED", "modify": "UPDATED", "delete": "DELETED"}[action]
    return Advisory(
        subject=f"{_PREFIX}.STREAM.{event}.{stream}",
        kind="stream_action",
        payload={"stream": stream, "action": action},
    )


def leader_changed(account: str, stream: str, cluster: ClusterInfo, *, consumer: str = "") -> Advisory:
    """Build a `LEADER_ELECTED` advisory for a stream or consumer, or `QUORUM_LOST` if `cluster` has no leader."""
    elected = {"leader": cluster.leader} if cluster.leader else {}
    event, kind = ("LEADER_ELECTED", "leader_elected") if elected else ("QUORUM_LOST", "quorum_lost")
    asset, name = ("consumer", f"{stream}.{consumer}") if consumer else ("stream", stream)
    details = {"stream": stream, **({"consumer": consumer} if consumer else {}), **elected}
    return Advisory(
        subject=f"{_PREFIX}.{asset.upper()}.{event}.{name}",
        kind=f"{asset}_{kind}",
        account=account,
        payload=details | {"replicas": _list_peers(cluster)},
    )


def domain_leader_elected(cluster: MetaClusterInfo) -> Advisory:
    """Build the advisory for a new meta leader. `cluster` is the `meta_cluster` object of `/jsz`."""
    return Advisory(
        subject=f"{_PREFIX}.DOMAIN.LEADER_ELECTED",
        kind="domain_leader_elected",
        payload={"leader": cluster.peer, "replicas": _list_peers(cluster), "cluster": cluster.name},
    )


def stream_recovered(account: str, stream: str, *, server: str, last: int) -> Advisory:
    """A stream resumes from the copy on `server` after a lost quorum. Entries after Raft index `last` may be lost."""
    return Advisory(
        subject=f"{_PREFIX}.STREAM.RECOVERED.{stream}",
        kind="stream_recovered",
        account=account,
        payload={"stream": stream, "server": server, "last_index": last},
    )


def messages_lost(account: str, stream: str, *, count: int, ranges: Iterable[SequenceRange]) -> Advisory:
    """No replica could read these messages, and the stream has removed them."""
    return Advisory(
        subject=f"{_PREFIX}.STREAM.MESSAGES_LOST.{stream}",
        kind="stream_messages_lost",
        account=account,
        payload={"stream": stream, "count": count, "ranges": [[each.first, each.last] for each in ranges]},
    )


def meta_recovered(*, server: str, last: int) -> Advisory:
    """The meta group resumes from the replica on `server` after a lost quorum."""
    return Advisory(
        subject=f"{_PREFIX}.DOMAIN.RECOVERED", kind="domain_recovered", payload={"server": server, "last_index": last}
    )


def meta_rescue(payload: Mapping[str, str | int]) -> Advisory:
    """A server has accepted `META.RESCUE`."""
    return Advisory(subject=f"{_PREFIX}.SERVER.META_RESCUE", kind="meta_rescue", payload=payload)


def server_removed(*, server: str, server_id: str, cluster: str) -> Advisory:
    """A server has been removed from the meta group. `server_id` is empty if the meta leader has never heard from it."""
    return Advisory(
        subject=f"{_PREFIX}.SERVER.REMOVED",
        kind="server_removed",
        payload={"server": server, "server_id": server_id, "cluster": cluster},
    )


def _list_peers(cluster: ClusterInfo | MetaClusterInfo) -> list[PeerInfo]:
    """Return the leader and its followers, sorted by name."""
    peers = list(cluster.replicas or ())
    if cluster.leader:
        peers.append(PeerInfo(name=cluster.leader, current=True, active=0, peer=short_hash(cluster.leader)))
    return sorted(peers, key=lambda member: member.name)


def backup_event(event: str, client: ClientInfo, stream: str, **payload: object) -> Advisory:
    """Build the advisory for the start (`_CREATE`) or end (`_COMPLETE`) of a `SNAPSHOT` or `RESTORE`."""
    return Advisory(
        subject=f"{_PREFIX}.STREAM.{event}.{stream}",
        kind=event.lower(),
        payload={"stream": stream, "client": client, **payload},
    )


def consumer_action(stream: str, consumer: str, action: str) -> Advisory:
    """Build the advisory for a consumer `create` or `delete` action."""
    event = {"create": "CREATED", "delete": "DELETED"}[action]
    return Advisory(
        subject=f"{_PREFIX}.CONSUMER.{event}.{stream}.{consumer}",
        kind="consumer_action",
        payload={"stream": stream, "consumer": consumer, "action": action},
    )


def consumer_pause(stream: str, consumer: str, *, paused: bool, pause_until: str) -> Advisory:
    """Build the advisory for a paused or resumed consumer."""
    return Advisory(
        subject=f"{_PREFIX}.CONSUMER.PAUSE.{stream}.{consumer}",
        kind="consumer_pause",
        payload={
            "stream": stream,
            "consumer": consumer,
            "paused": paused,
            "pause_until": pause_until,
        },
    )


_PIN_EVENTS: Final = {
    "pinned": ("PINNED", "consumer_group_pinned", ("group", "pinned_id")),
    "unpinned": ("UNPINNED", "consumer_group_unpinned", ("group", "reason")),
}


def from_notification(account: str, stream: str, notification: Notification) -> Advisory | None:
    """Return the advisory for a stream worker notification, or None if it has none."""
    event_type, consumer = notification.kind, notification.consumer
    if event_type == "batch_abandoned":
        return Advisory(
            subject=f"{_PREFIX}.STREAM.BATCH_ABANDONED.{stream}",
            kind="stream_batch_abandoned",
            payload={"stream": stream, "batch": notification.batch, "reason": notification.reason},
            account=account,
        )
    if event_type == "resumed":
        return consumer_pause(stream, consumer, paused=False, pause_until=notification.pause_until)
    if event_type not in _PIN_EVENTS:
        return None
    event, kind, names = _PIN_EVENTS[event_type]
    origin = {"account": account, "stream": stream, "consumer": consumer}
    return Advisory(
        subject=f"{_PREFIX}.CONSUMER.{event}.{stream}.{consumer}",
        kind=kind,
        payload=origin | {name: getattr(notification, name) for name in names if getattr(notification, name) != ""},
    )
