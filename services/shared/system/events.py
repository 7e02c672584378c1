"""Subjects and payloads of `$SYS` events."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.system.server_info import ServerBlock
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.times import rfc3339

CLIENT_CONNECT: Final = "io.nats.server.advisory.v1.client_connect"
CLIENT_DISCONNECT: Final = "io.nats.server.advisory.v1.client_disconnect"

STATSZ_WILDCARD: Final = "$SYS.SERVER.*.STATSZ"
SHUTDOWN_WILDCARD: Final = "$SYS.SERVER.*.SHUTDOWN"
LAME_DUCK_WILDCARD: Final = "$SYS.SERVER.*.LAMEDUCK"
AUTH_ERROR: Final = b"$SYS.ACCOUNT.CLIENT.AUTH.ERR"
"""Published in the account of a failed login rather than in the system account."""


class AccountSubjects(Struct, frozen=True, kw_only=True):
    """An account's event subjects. `conns` holds the legacy subject, then the current one."""

    connect: bytes
    disconnect: bytes
    conns: tuple[bytes, bytes]
    leafnode_connect: bytes


def account_subjects(account: str) -> AccountSubjects:
    prefix = f"$SYS.ACCOUNT.{account}".encode()
    return AccountSubjects(
        connect=prefix + b".CONNECT",
        disconnect=prefix + b".DISCONNECT",
        conns=(f"$SYS.SERVER.ACCOUNT.{account}.CONNS".encode(), prefix + b".SERVER.CONNS"),
        leafnode_connect=prefix + b".LEAFNODE.CONNECT",
    )


class ServerSubjects(Struct, frozen=True, kw_only=True):
    """A server's event subjects."""

    statsz: bytes
    shutdown: bytes
    lame_duck: bytes
    auth_error: bytes


def server_subjects(server_id: str) -> ServerSubjects:
    prefix = f"$SYS.SERVER.{server_id}".encode()
    return ServerSubjects(
        statsz=prefix + b".STATSZ",
        shutdown=prefix + b".SHUTDOWN",
        lame_duck=prefix + b".LAMEDUCK",
        auth_error=prefix + b".CLIENT.AUTH.ERR",
    )


class EventClient(Struct, frozen=True, kw_only=True):
    """The connection described by an event. Times are Unix nanoseconds; zero and empty fields are omitted from JSON.

    `issuer` is the issuing account of a key-authenticated client. `kind` is `Client` or `Leafnode`.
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
    mqtt_client: str = ""
    nonce: str = ""

    __repr__ = repr_without("jwt")

    def to_json(self, *, stopped_ns: int = 0) -> dict[str, Any]:
        """Return the event's `client` object. `stopped_ns` is the close time, if any."""
        values: dict[str, Any] = {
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
            "client_id": self.mqtt_client,
            "nonce": self.nonce,
        }
        return {name: value for name, value in values.items() if value}


class Disconnection(Struct, frozen=True, kw_only=True):
    """A closed connection. `sent` and `received` are (messages, bytes) from the client's point of view."""

    client: EventClient
    stopped_ns: int
    sent: tuple[int, int]
    received: tuple[int, int]
    reason: str


def event_header(kind: str, *, event_id: str, now_ns: int) -> dict[str, Any]:
    """Return the fields common to most events."""
    return {"type": kind, "id": event_id, "timestamp": rfc3339(now_ns)}


def connect_event(client: EventClient, *, event_id: str, now_ns: int, server: ServerBlock) -> dict[str, Any]:
    """Build the event for an accepted connection."""
    return event_header(CLIENT_CONNECT, event_id=event_id, now_ns=now_ns) | {
        "server": server,
        "client": client.to_json(),
    }


def disconnect_event(disconnection: Disconnection, *, event_id: str, server: ServerBlock) -> dict[str, Any]:
    """Build the event for a closed or rejected connection."""
    return event_header(CLIENT_DISCONNECT, event_id=event_id, now_ns=disconnection.stopped_ns) | {
        "server": server,
        "client": disconnection.client.to_json(stopped_ns=disconnection.stopped_ns),
        "sent": _data(disconnection.sent),
        "received": _data(disconnection.received),
        "reason": disconnection.reason,
    }


def _data(traffic: tuple[int, int]) -> dict[str, int]:
    msgs, count = traffic
    return {"msgs": msgs, "bytes": count}
