"""What is told of streams without being asked: subjects and bodies of advisories (reference: jetstream 9). Pure.

Who sends one gives it an id and the time.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.subjects import short_hash
from services.shared.wire.json_text import compact

_PREFIX: Final = "$JS.EVENT.ADVISORY"
_METRIC: Final = "$JS.EVENT.METRIC"
_TYPE: Final = "io.nats.jetstream"


class Advisory(Struct, frozen=True, kw_only=True):
    """An advisory before it is sent. With an `account` the system account is told as well, whose it is."""

    subject: str
    kind: str
    members: Mapping[str, Any]
    family: str = "advisory"
    account: str = ""

    def body(self, *, advisory_id: str, timestamp: str, domain: str, in_system: bool = False) -> bytes:
        """The text."""
        head = {"type": f"{_TYPE}.{self.family}.v1.{self.kind}", "id": advisory_id, "timestamp": timestamp}
        head |= {"account": self.account} if in_system else {}
        return compact(head | dict(self.members) | ({"domain": domain} if domain else {}))


def stream_action(stream: str, action: str) -> Advisory:
    """A stream came (`create`), changed (`modify`) or went (`delete`)."""
    event = {"create": "CREATED", "modify": "UPDATED", "delete": "DELETED"}[action]
    return Advisory(
        subject=f"{_PREFIX}.STREAM.{event}.{stream}", kind="stream_action",
        members={"stream": stream, "action": action},
    )  # fmt: skip


def about_leader(account: str, stream: str, cluster: Mapping[str, Any], *, consumer: str = "") -> Advisory:
    """Another node leads a stream or a consumer with replicas, or none can. `cluster` is who has it, as answers say."""
    elected = {"leader": cluster["leader"]} if "leader" in cluster else {}
    event, kind = ("LEADER_ELECTED", "leader_elected") if elected else ("QUORUM_LOST", "quorum_lost")
    what, name = ("consumer", f"{stream}.{consumer}") if consumer else ("stream", stream)
    about = {"stream": stream, **({"consumer": consumer} if consumer else {}), **elected}
    return Advisory(
        subject=f"{_PREFIX}.{what.upper()}.{event}.{name}", kind=f"{what}_{kind}", account=account,
        members=about | {"replicas": _members(cluster)},
    )  # fmt: skip


def domain_leader_elected(cluster: Mapping[str, Any]) -> Advisory:
    """Another node leads all nodes that keep streams; `cluster` is who they are, as monitoring has it."""
    return Advisory(
        subject=f"{_PREFIX}.DOMAIN.LEADER_ELECTED", kind="domain_leader_elected",
        members={"leader": cluster["peer"], "replicas": _members(cluster), "cluster": cluster["name"]},
    )  # fmt: skip


def stream_recovered(account: str, stream: str, *, server: str, last: int) -> Advisory:
    """A stream resumes from the copy on `server` after a lost quorum. Entries after Raft index `last` may be lost."""
    return Advisory(
        subject=f"{_PREFIX}.STREAM.RECOVERED.{stream}", kind="stream_recovered", account=account,
        members={"stream": stream, "server": server, "last_index": last},
    )  # fmt: skip


def meta_recovered(*, server: str, last: int) -> Advisory:
    """The same for the meta group."""
    return Advisory(
        subject=f"{_PREFIX}.DOMAIN.RECOVERED", kind="domain_recovered", members={"server": server, "last_index": last}
    )


def meta_rescue(members: Mapping[str, str | int]) -> Advisory:
    """A server has accepted `META.RESCUE`."""
    return Advisory(subject=f"{_PREFIX}.SERVER.META_RESCUE", kind="meta_rescue", members=members)


def _members(cluster: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """The leader and the others, by name."""
    found = list(cluster["replicas"])
    if name := cluster.get("leader"):
        found.append({"name": name, "current": True, "active": 0, "peer": short_hash(name)})
    return sorted(found, key=lambda member: str(member["name"]))


def about_backup(event: str, account: str, stream: str, **members: Any) -> Advisory:
    """A backup is made (`SNAPSHOT`) or put back (`RESTORE`): that begins (`_CREATE`), or has ended (`_COMPLETE`)."""
    return Advisory(
        subject=f"{_PREFIX}.STREAM.{event}.{stream}", kind=event.lower(),
        members={"stream": stream, "client": {"acc": account}, **members},
    )  # fmt: skip


def consumer_action(stream: str, consumer: str, action: str) -> Advisory:
    """A consumer came or went."""
    event = {"create": "CREATED", "delete": "DELETED"}[action]
    return Advisory(
        subject=f"{_PREFIX}.CONSUMER.{event}.{stream}.{consumer}", kind="consumer_action",
        members={"stream": stream, "consumer": consumer, "action": action},
    )  # fmt: skip


def consumer_pause(stream: str, consumer: str, answer: Mapping[str, Any]) -> Advisory:
    """A consumer was paused, or goes on."""
    return Advisory(
        subject=f"{_PREFIX}.CONSUMER.PAUSE.{stream}.{consumer}", kind="consumer_pause",
        members={"stream": stream, "consumer": consumer, "paused": answer["paused"],
                 "pause_until": answer["pause_until"]},
    )  # fmt: skip


def audit(*, server: str, account: str, subject: str, request: bytes, response: bytes) -> Advisory:
    """A request was answered."""
    asked = {"request": request.decode(errors="replace")} if request else {}
    return Advisory(
        subject=f"{_PREFIX}.API", kind="api_audit",
        members={"server": server, "client": {"acc": account}, "subject": subject, **asked,
                 "response": response.decode(errors="replace")},
    )  # fmt: skip


_ABOUT_MESSAGES: Final = {
    "nak": ("MSG_NAKED", "nak", ("consumer_seq", "stream_seq", "deliveries")),
    "terminated": ("MSG_TERMINATED", "terminated", ("consumer_seq", "stream_seq", "deliveries", "reason")),
    "max_deliver": ("MAX_DELIVERIES", "max_deliver", ("stream_seq", "deliveries")),
}
_ABOUT_PINS: Final = {
    "pinned": ("PINNED", "consumer_group_pinned", ("group", "pinned_id")),
    "unpinned": ("UNPINNED", "consumer_group_unpinned", ("group", "reason")),
}


def of_note(account: str, stream: str, note: Mapping[str, Any]) -> Advisory | None:
    """What is told of something that a stream has noted; None where nobody is told."""
    what, consumer = note["what"], note.get("consumer", "")
    if what == "batch_abandoned":
        return Advisory(
            subject=f"{_PREFIX}.STREAM.BATCH_ABANDONED.{stream}", kind="stream_batch_abandoned",
            members={"account": account, "stream": stream, "batch": note["batch"], "reason": note["reason"]},
        )  # fmt: skip
    who = {"stream": stream, "consumer": consumer}
    if what == "acknowledged":
        members = ("consumer_seq", "stream_seq", "ack_time", "deliveries")
        return Advisory(
            subject=f"{_METRIC}.CONSUMER.ACK.{stream}.{consumer}", kind="consumer_ack", family="metric",
            members=who | {name: note[name] for name in members},
        )  # fmt: skip
    if what == "resumed":
        return consumer_pause(stream, consumer, {**note, "paused": False})
    if what in _ABOUT_PINS:
        who = {"account": account, **who}
    found = _ABOUT_MESSAGES.get(what) or _ABOUT_PINS.get(what)
    if found is None:
        return None
    event, kind, names = found
    return Advisory(
        subject=f"{_PREFIX}.CONSUMER.{event}.{stream}.{consumer}", kind=kind,
        members=who | {name: note[name] for name in names if name in note},
    )  # fmt: skip
