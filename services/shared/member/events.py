"""What a server tells the system account of its own accord: subjects and bodies (reference: security 8.3). Pure.

Deliberately absent: when it is told, and whether anybody listens.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, TypeAlias

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without
from services.shared.wire.times import rfc3339

CLIENT_CONNECT: Final = "io.nats.server.advisory.v1.client_connect"
CLIENT_DISCONNECT: Final = "io.nats.server.advisory.v1.client_disconnect"
ACCOUNT_CONNECTIONS: Final = "io.nats.server.advisory.v1.account_connections"

STATSZ_OF_ALL: Final = "$SYS.SERVER.*.STATSZ"
SHUTDOWN_OF_ALL: Final = "$SYS.SERVER.*.SHUTDOWN"

Block: TypeAlias = Mapping[str, Any]


class AccountSubjects(Struct, frozen=True, kw_only=True):
    """Where events about one account are told; `conns` are two subjects, the old one first."""

    connect: bytes
    disconnect: bytes
    conns: tuple[bytes, bytes]
    leafnode_connect: bytes


def account_subjects(account: str) -> AccountSubjects:
    """The subjects of an account's events."""
    start = f"$SYS.ACCOUNT.{account}".encode()
    return AccountSubjects(
        connect=start + b".CONNECT",
        disconnect=start + b".DISCONNECT",
        conns=(f"$SYS.SERVER.ACCOUNT.{account}.CONNS".encode(), start + b".SERVER.CONNS"),
        leafnode_connect=start + b".LEAFNODE.CONNECT",
    )


class ServerSubjects(Struct, frozen=True, kw_only=True):
    """Where events about one server are told."""

    statsz: bytes
    shutdown: bytes
    lame_duck: bytes
    auth_error: bytes


def server_subjects(server_id: str) -> ServerSubjects:
    """The subjects of a server's events."""
    start = f"$SYS.SERVER.{server_id}".encode()
    return ServerSubjects(
        statsz=start + b".STATSZ",
        shutdown=start + b".SHUTDOWN",
        lame_duck=start + b".LAMEDUCK",
        auth_error=start + b".CLIENT.AUTH.ERR",
    )


class Who(Struct, frozen=True, kw_only=True):
    """A connection that an event is about. Times are wall-clock nanoseconds; 0 and empty members are left out.

    `issuer` is the account of a client that came by a key; `kind` is `Client` or `Leafnode`.
    """

    cid: int
    ip: str
    started_ns: int
    account: str
    account_name: str = ""
    user: str = ""
    name: str = ""
    lang: str = ""
    version: str = ""
    rtt_ns: int = 0
    jwt: str = ""
    issuer: str = ""
    tags: tuple[str, ...] = ()
    kind: str = "Client"
    client_type: str = ""
    nonce: str = ""

    __repr__ = repr_without("jwt")

    def block(self, *, stopped_ns: int = 0) -> dict[str, Any]:
        """The block about the connection; `stopped_ns` is when it ended, if it did."""
        members: dict[str, Any] = {
            "start": rfc3339(self.started_ns),
            "host": self.ip,
            "id": self.cid,
            "acc": self.account,
            "user": self.user,
            "name": self.name,
            "lang": self.lang,
            "ver": self.version,
            "rtt": self.rtt_ns,
            "stop": rfc3339(stopped_ns) if stopped_ns else "",
            "jwt": self.jwt,
            "issuer_key": self.issuer,
            "name_tag": self.account_name,
            "tags": list(self.tags),
            "kind": self.kind,
            "client_type": self.client_type,
            "nonce": self.nonce,
        }
        return {name: member for name, member in members.items() if member}


class Ended(Struct, frozen=True, kw_only=True):
    """The end of a connection. `sent` is what it published, `received` what it got: messages and bytes."""

    who: Who
    stopped_ns: int
    sent: tuple[int, int]
    received: tuple[int, int]
    reason: str


def stamp(kind: str, *, event_id: str, now_ns: int) -> dict[str, Any]:
    """What most events start with."""
    return {"type": kind, "id": event_id, "timestamp": rfc3339(now_ns)}


def connect_event(who: Who, *, event_id: str, now_ns: int, server: Block) -> dict[str, Any]:
    """A connection was let in."""
    return stamp(CLIENT_CONNECT, event_id=event_id, now_ns=now_ns) | {"server": server, "client": who.block()}


def disconnect_event(ended: Ended, *, event_id: str, server: Block) -> dict[str, Any]:
    """A connection has ended, or was not let in."""
    return stamp(CLIENT_DISCONNECT, event_id=event_id, now_ns=ended.stopped_ns) | {
        "server": server,
        "client": ended.who.block(stopped_ns=ended.stopped_ns),
        "sent": _data(ended.sent),
        "received": _data(ended.received),
        "reason": ended.reason,
    }


def _data(traffic: tuple[int, int]) -> dict[str, int]:
    msgs, count = traffic
    return {"msgs": msgs, "bytes": count}
