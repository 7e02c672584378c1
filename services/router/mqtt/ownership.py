"""Claims a session for a connection, and releases it afterwards: publishes its will and deletes it if it has expired."""

from __future__ import annotations

import secrets
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.jetstream.client import RejectedError
from natsfleet.router.mqtt.client import Client, ConflictError
from natsfleet.router.mqtt.consumers import Consumers
from natsfleet.router.mqtt.records import FORMAT, State, SubscriptionList, decode_record
from natsfleet.router.mqtt.store import IN_FLIGHT, STATE, SUBSCRIPTIONS, Fence, SessionStore
from natsfleet.router.mqtt.wills import WILLS_MAX, WillPublisher
from natsfleet.shared.engine.mqtt import SessionRequest
from natsfleet.shared.process.ticks import deadline_after
from natsfleet.shared.process.wall_clock import WALL_CLOCK

CLAIM_ATTEMPTS: Final = 10
NEW_SESSIONS_MIN: Final = 8
"""After so many unknown client IDs in a row, a claim assumes another one. A wrong guess costs one write."""
WAITING_WILL_BYTES: Final = 256
"""Room for what a record gains when its will has to wait."""
EVICTION_TIMEOUT_S: Final = 1.0
"""Wait for the router that has the session. If it does not respond, the claim fences it."""


class Holder(Protocol):
    def evict(self) -> None:
        """Release the session soon, because another connection wants it."""

    def on_replaced(self, seq: int) -> None:
        """Learn that another router wrote the session's state at this sequence."""


class SessionLocks:
    """Sessions are identified by key."""

    def __init__(self) -> None:
        self._holders: dict[str, Holder] = {}
        self._released: dict[str, trio.Event] = {}

    def holder(self, key: str) -> Holder | None:
        return self._holders.get(key)

    def try_acquire(self, key: str, holder: Holder) -> bool:
        return self._holders.setdefault(key, holder) is holder

    async def acquire(self, key: str, holder: Holder) -> None:
        """Take the session from its holder."""
        while not self.try_acquire(key, holder):
            await self.evict(key)

    async def evict(self, key: str) -> None:
        """Wait until the current holder, if there is one, has released the session."""
        if (holder := self._holders.get(key)) is not None:
            released = self._released.setdefault(key, trio.Event())
            holder.evict()
            await released.wait()

    def release(self, key: str, holder: Holder) -> None:
        if self._holders.get(key) is holder:
            del self._holders[key]
            if (released := self._released.pop(key, None)) is not None:
                released.set()


def wall_ms() -> int:
    """Return the time for a new stamp."""
    return WALL_CLOCK.now_ns() // 1_000_000


def _now_for(state: State) -> int:
    """Return the time by which a closed session is aged."""
    return WALL_CLOCK.now_for(state.closed_ms * 1_000_000) // 1_000_000


def _is_stamped_early(state: State) -> bool:
    """Return whether the session was closed while the clock was behind, and will expire too soon."""
    return state.due_ms is not None and state.closed_ms * 1_000_000 in WALL_CLOCK.early_stamps_ns


def _closed(state: State) -> State:
    if state.closed_ms and not _is_stamped_early(state):
        return state
    return replace(state, closed_ms=wall_ms())


def find_deadline(state: State) -> float | None:
    """Return when the will or the expiry of a closed session is due, or a new stamp, on trio's clock."""
    if _is_stamped_early(state):
        return trio.current_time()
    return None if state.due_ms is None else deadline_after((state.due_ms + 1 - _now_for(state)) * 1_000_000)


def router_subject(router_id: str) -> str:
    """A router responds here once it has released the session whose key is the payload."""
    return f"$MQTT.router.{router_id}"


class Lease(Struct, kw_only=True):
    """A session that this router owns. `has_details` is false if the state is known to be its only record."""

    key: str
    seq: int
    state: State
    has_details: bool

    @property
    def fence(self) -> Fence:
        return Fence(self.key, self.seq)


class Claim(NamedTuple):
    """`rejection` is why the claim of a resumed session could not be stored, or empty."""

    lease: Lease
    is_resumed: bool
    rejection: str = ""


class NotDue(NamedTuple):
    """A session without an owner needs nothing before `deadline`, or never if that is None."""

    deadline: float | None


class Ownership:
    """The caller holds the session's lock. All methods may raise StoreError."""

    def __init__(
        self,
        client: Client,
        store: SessionStore,
        consumers: Consumers,
        *,
        router_id: str,
        wills: WillPublisher,
    ) -> None:
        self._client = client
        self._store = store
        self._consumers = consumers
        self._router_id = router_id
        self._wills = wills
        self._new_sessions = 0

    async def claim(self, key: str, request: SessionRequest) -> Claim:
        """Take the session from any other router, and resume or replace it."""
        if self._new_sessions >= NEW_SESSIONS_MIN:
            # A full stream rejects a new session, but may let a stored one resume.
            with suppress(ConflictError, RejectedError):
                return await self._replace(key, request, None, seq=0)
        evicted = ""
        for _ in range(CLAIM_ATTEMPTS):
            record = await self._store.read(STATE + key)
            self._new_sessions = 0 if record.seq else self._new_sessions + 1
            old = decode_record(record.payload, State)
            if old is not None and old.owner not in ("", self._router_id, evicted):
                evicted = old.owner
                await self._client.request(router_subject(evicted), key.encode(), timeout_s=EVICTION_TIMEOUT_S)
                continue
            try:
                return await self._replace(key, request, old, seq=record.seq)
            except ConflictError:
                evicted = ""
        raise ConflictError

    async def _replace(self, key: str, request: SessionRequest, old: State | None, *, seq: int) -> Claim:
        old = old and _closed(old)
        now_ms = _now_for(old) if old else 0
        resumed = None if old is None or request.clean_start or old.is_expired(now_ms) else old
        if old is not None and old.will and (resumed is None or old.is_will_due(now_ms)):
            old = old.with_will_due()
        waiting = old.waiting_wills if old else ()
        state = State(
            format=FORMAT,
            client_id=request.client_id,
            id=resumed.id if resumed else secrets.randbits(63),
            expiry_s=request.expiry_s,
            owner=self._router_id,
            will=request.will,
            will_id=secrets.randbits(63) if request.will else 0,
            will_delay_s=request.will_delay_s,
            waiting_wills=waiting,
        )
        lease = Lease(key=key, seq=seq, state=state, has_details=old is not None)
        self._check_room(state)
        try:
            await self._save(lease)
        except RejectedError as error:
            if resumed is None:
                raise
            # If JetStream is full, it may be this client's messages that fill it.
            return Claim(lease, is_resumed=True, rejection=str(error))
        lease.state = replace(state, waiting_wills=await self._wills.publish(waiting))
        if lease.state != state:
            with suppress(RejectedError):  # The release stores it too.
                await self._save(lease)
        return Claim(lease, is_resumed=resumed is not None)

    def _check_room(self, state: State) -> None:
        """Raise RejectedError unless the record can keep the connection's will until a stream has it."""
        if state.will and len(state.waiting_wills) >= WILLS_MAX:
            raise RejectedError(f"{WILLS_MAX} wills of this client ID wait for a stream that is full or offline")
        self._store.check_size(msgspec.json.encode(state) + bytes(WAITING_WILL_BYTES if state.will else 0))

    async def load_subscriptions(self, lease: Lease) -> SubscriptionList:
        """Return the session's subscriptions, and remove those that an earlier session of the client ID left."""
        stored = await self._read_subscriptions(lease) if lease.has_details else None
        if stored is not None and stored.id == lease.state.id:
            return stored
        if stored is not None:
            await self._delete_details(lease, stored)
        return SubscriptionList(format=FORMAT, id=lease.state.id)

    async def adopt(self, key: str, *, owner: str) -> Lease | NotDue | None:
        """Claim a session without a connection, if `owner` still has it. With no owner, something must be due."""
        record = await self._store.read(STATE + key)
        state = decode_record(record.payload, State)
        if state is None or state.owner != owner:
            return None
        now_ms = _now_for(state)
        must_end = state.is_expired(now_ms) and not state.only_keeps_wills
        if not (owner or _is_stamped_early(state) or state.is_will_due(now_ms) or must_end):
            return NotDue(find_deadline(state))
        state = replace(_closed(state), owner=self._router_id)
        return Lease(key=key, seq=record.seq, state=state, has_details=True)

    async def release(self, lease: Lease) -> float | None:
        """Do what is due for a closed session, and give it up. Return when more is due. May be repeated after an error."""
        now_ms = _now_for(lease.state)
        is_expired = lease.state.is_expired(now_ms)
        if lease.state.is_will_due(now_ms) or (is_expired and lease.has_details):
            await self._save(lease)  # fails unless this router still owns the session
        if lease.state.is_will_due(now_ms):
            lease.state = lease.state.with_will_due()
            lease.state = replace(lease.state, waiting_wills=await self._wills.publish(lease.state.waiting_wills))
        released = replace(lease.state, owner="")
        if is_expired:
            if lease.has_details:
                await self._delete_details(lease, await self._read_subscriptions(lease))
            released = replace(released, expiry_s=0)
        is_deleted = is_expired and not released.waiting_wills
        await self._store.replace(
            STATE + lease.key, b"" if is_deleted else msgspec.json.encode(released), seq=lease.seq
        )
        self._wills.note_state(lease.key, released)
        return None if is_expired else find_deadline(released)

    async def _save(self, lease: Lease) -> None:
        lease.seq = await self._store.replace(STATE + lease.key, msgspec.json.encode(lease.state), seq=lease.seq)

    async def _read_subscriptions(self, lease: Lease) -> SubscriptionList | None:
        return decode_record((await self._store.read(SUBSCRIPTIONS + lease.key)).payload, SubscriptionList)

    async def _delete_details(self, lease: Lease, subscriptions: SubscriptionList | None) -> None:
        for subscription in subscriptions.entries if subscriptions else ():
            if subscription.consumer:
                await self._consumers.leave(subscription, fence=lease.fence)
        await self._store.write(IN_FLIGHT + lease.key, b"", fence=lease.fence)
        if subscriptions is not None:
            await self._store.write(SUBSCRIPTIONS + lease.key, b"", fence=lease.fence)
