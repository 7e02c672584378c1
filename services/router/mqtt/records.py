"""The records of a session in the `$MQTT_sessions` stream. docs/formats.md describes them."""

from __future__ import annotations

import hashlib
from typing import Annotated, Final, TypeAlias, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

from natsfleet.router.jetstream.client import StoreError
from natsfleet.shared.engine.mqtt import Grant
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

FORMAT: Final = 1
NEVER_EXPIRES: Final = 0xFFFF_FFFF

# A client can publish records, so every number is limited to what the engine and the timers accept.
_Uint63: TypeAlias = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
Uint32: TypeAlias = Annotated[int, Meta(ge=0, le=0xFFFF_FFFF)]


class Subscription(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A subscription of a session.

    `options` is the options byte of SUBSCRIBE. `number` is unique in the session. `consumer` is empty for QoS 0.
    A draining subscription has ended, and keeps its consumer until its messages in flight are complete.
    """

    filter: str
    options: Annotated[int, Meta(ge=0, le=0xFF)]
    identifier: Uint32
    subjects: tuple[str, ...]
    is_shared: bool
    number: Uint32
    consumer: str
    is_draining: bool = False

    @property
    def grant(self) -> Grant:
        return Grant(self.number, self.consumer)


class WaitingWill(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A will that was due, and that its subscribers or a stream of the user have yet to get.

    `accounts` are those whose stream has it, and `is_at_hub` says that the streams of the hub have it.
    """

    packet: bytes
    id: _Uint63
    is_published: bool = False
    accounts: tuple[str, ...] = ()
    is_at_hub: bool = False


class State(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Who has a session, and what is due once its connection has closed. Times are Unix milliseconds.

    `id` changes when the client ID gets a new session. `owner` is the ID of the router that has the connection, or that
    is publishing the will or deleting the session. `closed_ms` is 0 while the client is connected.
    """

    format: int
    client_id: str
    id: _Uint63
    expiry_s: Uint32
    owner: str = ""
    closed_ms: _Uint63 = 0
    will: bytes = b""
    will_id: _Uint63 = 0
    will_delay_s: Uint32 = 0
    waiting_wills: tuple[WaitingWill, ...] = ()
    """Those of this and of earlier sessions of the client ID, the oldest first."""

    @property
    def only_keeps_wills(self) -> bool:
        """Whether the session has ended, and its record remains for the wills that wait."""
        return bool(self.waiting_wills) and not (self.owner or self.expiry_s or self.will)

    def with_will_due(self) -> State:
        """Return the state in which the will waits behind the earlier ones."""
        waiting = (*self.waiting_wills, WaitingWill(packet=self.will, id=self.will_id))
        return replace(self, will=b"", will_id=0, waiting_wills=waiting)

    @property
    def due_ms(self) -> int | None:
        """When the will or the expiry of a closed session is due, whichever is first."""
        if self.only_keeps_wills:
            return None
        delay_s = min(self.expiry_s, self.will_delay_s) if self.will else self.expiry_s
        return None if delay_s == NEVER_EXPIRES else self.closed_ms + delay_s * 1000

    def is_will_due(self, now_ms: int) -> bool:
        return bool(self.will) and self._has_elapsed(min(self.expiry_s, self.will_delay_s), now_ms)

    def is_expired(self, now_ms: int) -> bool:
        return self._has_elapsed(self.expiry_s, now_ms)

    def _has_elapsed(self, delay_s: int, now_ms: int) -> bool:
        # Another router's clock may be ahead of this one.
        return delay_s == 0 or (delay_s != NEVER_EXPIRES and now_ms >= self.closed_ms + delay_s * 1000)


class SubscriptionList(Struct, frozen=True, kw_only=True):
    """The subscriptions of the session with this `id`. A number is never used twice."""

    format: int
    id: _Uint63
    last_number: Annotated[int, Meta(ge=0, lt=1 << 31)] = 0
    entries: tuple[Subscription, ...] = ()


class Member(Struct, frozen=True):
    """A session's membership in a shared subscription. `denied` has the subject filters that it may not read."""

    denied: tuple[str, ...] = ()


def decode_member(payload: bytes) -> Member:
    """A record that is not JSON says nothing about rights, so its member may read everything."""
    try:
        return decode_json(payload, Member)
    except InvalidJsonError:
        return Member()


class _Versioned(Struct):
    format: int


_Record = TypeVar("_Record", State, SubscriptionList)


def decode_record(payload: bytes, kind: type[_Record]) -> _Record | None:
    """Return None for a delete marker. Raise StoreError if the record is invalid or from a later release."""
    if not payload:
        return None
    try:
        if (version := decode_json(payload, _Versioned).format) != FORMAT:
            raise StoreError(f"a session record has format {version}, which needs a later release")
        return decode_json(payload, kind)
    except InvalidJsonError as error:
        raise StoreError(f"a session record is invalid: {error}") from None


def digest(text: str) -> str:
    """Return a subject token for a client ID or filter, which may contain any character."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]
