"""Explanations of how the engine would route a message."""

from __future__ import annotations

from msgspec import Struct


class Receiver(Struct, frozen=True):
    """A local subscription or remote server with interest in a subject.

    `kind` is client, server (this one), route, leafnode or gateway. For a `queue` group, `weight` is the number of
    members at this receiver. `delivered` is the subject that it would see. A `denied` receiver does not get the
    message.
    """

    kind: str
    cid: int
    account: int
    subscription: bytes
    delivered: bytes
    queue: bytes | None
    weight: int
    denied: bool


class RoutingOutcome(Struct, frozen=True):
    """The routing of a message in `percent` percent of cases.

    `subject` is the subject after mappings, or None if the message is dropped. `requests` lists the `(account,
    subject)` pairs reached through service imports.
    """

    percent: int
    subject: bytes | None
    receivers: list[Receiver]
    requests: list[tuple[int, bytes]]
