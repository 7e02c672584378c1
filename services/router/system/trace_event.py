"""Encode message trace events (`Nats-Trace-Dest`)."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

from services.shared.wire.times import rfc3339

CLIENT_KIND: Final = 0
"""The `kind` value for client connections in trace events."""


class Hop(Struct, frozen=True, kw_only=True):
    """An ingress or egress connection. `queue` is empty for a plain subscription.

    `account` is empty if it is the publisher's account.
    """

    cid: int
    name: str
    account: str = ""
    subject: str = ""
    queue: str = ""


class AccountHop(Struct, frozen=True, kw_only=True):
    """A stream export (`se`) or service import (`si`) into another account, mapping subject `before` to `after`."""

    kind: str
    account: str
    before: str
    after: str


class TracedMessage(Struct, frozen=True, kw_only=True):
    """The engine's record of a traced message."""

    account: str
    subject: str
    mapped: str
    header: bytes
    size_bytes: int
    publisher: Hop
    steps: Sequence[Hop | AccountHop]
    omitted_steps: int


def encode_trace_event(message: TracedMessage, *, server: dict[str, Any], now_ns: int) -> bytes:
    """Encode the event as JSON: ingress, any subject mapping, then the deliveries."""
    timestamp = rfc3339(now_ns)
    events: list[dict[str, Any]] = [
        {
            "type": "in",
            "ts": timestamp,
            "kind": CLIENT_KIND,
            "cid": message.publisher.cid,
            "name": message.publisher.name,
            "acc": message.account,
            "subj": message.subject,
        }
    ]
    if message.mapped != message.subject:
        events.append({"type": "sm", "ts": timestamp, "to": message.mapped})
    events.extend(_encode_step(step, timestamp) for step in message.steps)
    if message.omitted_steps:
        events.append(
            {"type": "eg", "ts": timestamp, "kind": CLIENT_KIND, "error": f"{message.omitted_steps} more steps"}
        )
    request = {"header": parse_headers(message.header), "msgsize": message.size_bytes}
    return json.dumps({"server": server, "request": request, "events": events}, separators=(",", ":")).encode()


def _encode_step(step: Hop | AccountHop, timestamp: str) -> dict[str, Any]:
    if isinstance(step, AccountHop):
        event = {"type": step.kind, "ts": timestamp, "acc": step.account}
        return event | ({"from": step.before} if step.before else {}) | {"to": step.after}
    egress: dict[str, Any] = {"type": "eg", "ts": timestamp, "kind": CLIENT_KIND, "cid": step.cid}
    if step.name:
        egress["name"] = step.name
    if step.account:
        egress["acc"] = step.account
    egress["sub"] = step.subject
    if step.queue:
        egress["queue"] = step.queue
    return egress


def parse_headers(block: bytes) -> dict[str, list[str]]:
    """Parse a header block into ordered value lists, skipping malformed lines."""
    values: dict[str, list[str]] = {}
    for line in block.split(b"\r\n")[1:]:
        name, colon, value = line.partition(b":")
        if colon and name:
            values.setdefault(name.decode(errors="replace"), []).append(value.decode(errors="replace").strip())
    return values
