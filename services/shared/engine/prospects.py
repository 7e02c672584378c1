"""What would become of a message, as the engine's routes say."""

from __future__ import annotations

from msgspec import Struct


class Receiver(Struct, frozen=True):
    """Who wants a subject: a subscription here, or another server with everybody behind it.

    `kind` is client, server (this one), route, leafnode or gateway. Of a `queue` group one member gets a message; `weight`
    are its members there. `delivered` is what the message is called there; a `denied` one does not get it.
    """

    kind: str
    cid: int
    account: int
    subscription: bytes
    delivered: bytes
    queue: bytes | None
    weight: int
    denied: bool


class Prospect(Struct, frozen=True):
    """What becomes of a message in `percent` of all cases: its subject after mappings (None: dropped), who wants it, and the
    accounts that it goes on to as a request, with its subject there.
    """

    percent: int
    subject: bytes | None
    receivers: list[Receiver]
    requests: list[tuple[int, bytes]]
