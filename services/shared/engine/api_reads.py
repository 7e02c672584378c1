"""The engine's part in the JetStream API (`engine/drive/src/api_reads`)."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.shared.engine._native import AuditEncoder
from services.shared.engine.operations import Operation

__all__ = ["AUDIT_SUBJECT", "ApiReads", "AuditEncoder", "Configure", "Grant", "InfoTemplate", "NamedPeer", "Revoke"]

AUDIT_SUBJECT: Final = b"$JS.EVENT.ADVISORY.API"


class InfoTemplate(Struct, frozen=True, kw_only=True):
    """A response without its changing parts.

    The engine adds the state after `head`, the replicas after `middle` if it `has_replicas`, and the time after `tail`.
    """

    head: str
    middle: str
    has_replicas: bool
    tail: str


class NamedPeer(Struct, frozen=True, kw_only=True):
    """A follower as `cluster.replicas` names it."""

    node: int
    name: str
    peer: str


class Configure(Struct, frozen=True, kw_only=True, tag="configure"):
    """Revoke all grants, and set the fields of audit advisories and the limits on each account's waiting reads."""

    server: str
    domain: str
    seed: int
    info_limit: int
    request_limit: int


class Grant(Struct, frozen=True, kw_only=True, tag="grant"):
    """Let the engine answer a stream's message gets while this node leads it in `term`.

    With a `template`, it also answers the info of `consumer`, or of the stream if that is empty.
    """

    account: int
    account_name: str
    stream: str
    group: int
    term: int
    peers: list[NamedPeer]
    consumer: str
    template: InfoTemplate | None


class Revoke(Struct, frozen=True, kw_only=True, tag="revoke"):
    """Revoke the grant for a consumer, or for the stream and all its consumers if `consumer` is empty."""

    account: int
    stream: str
    consumer: str


class ApiReads(Operation, frozen=True):
    """Change which API reads the stream worker answers. There is no response."""

    command: Configure | Grant | Revoke
