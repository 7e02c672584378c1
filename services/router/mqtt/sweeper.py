"""Publishes delayed wills, deletes expired sessions, and closes the sessions of routers that have died.

Every router follows the states in the stream, so any of them can do this. Compare-and-set lets one win.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

import trio

from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.jetstream.records import Record
from natsfleet.router.mqtt.client import Client, ConflictError
from natsfleet.router.mqtt.ownership import NotDue, Ownership, SessionLocks, find_deadline, router_subject
from natsfleet.router.mqtt.records import State, decode_record
from natsfleet.router.mqtt.store import STATE, SessionStore
from natsfleet.router.mqtt.wills import WillPublisher
from natsfleet.shared.telemetry.boundary import Boundary, report_internal_error
from natsfleet.shared.telemetry.log import Logger

INTERVAL_S: Final = 4.0
PAUSE_MIN_S: Final = 0.05
PING_TIMEOUT_S: Final = 1.0
PROBES_MAX: Final = 3
"""A router counts as dead once it has left this many probes unanswered."""
SESSIONS_AT_ONCE: Final = 32

_PROBE: Final = "probe-"
_ASKED: Final = b"asked"
_ALIVE: Final = b"alive"


class _Sweep:
    """Holds a session's lock while the sweeper works on it."""

    def evict(self) -> None:
        """A sweep ends soon anyway."""

    def on_replaced(self, seq: int) -> None:
        """Its next write fails."""


class Sweeper:
    """`on_error` receives the failures of sweeps, which are repeated."""

    def __init__(
        self,
        client: Client,
        store: SessionStore,
        ownership: Ownership,
        locks: SessionLocks,
        *,
        wills: WillPublisher,
        router_id: str,
        on_error: Callable[[StoreError], None],
        log: Logger,
    ) -> None:
        self._client = client
        self._store = store
        self._ownership = ownership
        self._locks = locks
        self._wills = wills
        self._router_id = router_id
        self._on_error = on_error
        self._log = log
        self._prefix = ""
        self._seq = 0
        self._is_outdated = False
        self._owners: dict[str, str] = {}
        self._deadlines: dict[str, float] = {}
        self._probes: dict[str, int] = {}
        self._pause = trio.CancelScope()

    def schedule(self, key: str, deadline: float | None) -> None:
        """Note when a session that this router has just released is due, on trio's clock."""
        if deadline is not None:
            self._deadlines[key] = deadline
            self._pause.deadline = min(self._pause.deadline, _after_pause(deadline))

    def read_again(self) -> None:
        """Have the next sweep compute the deadline of every session anew."""
        self._is_outdated = True

    async def follow(self, is_needed: Callable[[], bool]) -> None:
        """Read new states and check their owners, until cancelled."""
        while True:
            try:
                if is_needed():
                    await self._read_states()
                    await self._check_owners()
            except StoreError as error:
                self._on_error(error)
            except Exception as error:
                report_internal_error(self._log, "a sweep of MQTT sessions", error)
            await trio.sleep(INTERVAL_S)

    async def run_timers(self) -> None:
        """Work on the sessions that are due, until cancelled."""
        while True:
            now = trio.current_time()
            await self._settle({key: "" for key, deadline in self._deadlines.items() if deadline <= now})
            self._pause = trio.CancelScope()
            if self._deadlines:
                self._pause.deadline = _after_pause(min(self._deadlines.values()))
            with self._pause:
                await trio.sleep_forever()

    async def _read_states(self) -> None:
        if self._prefix != self._store.prefix:  # the stream was deleted and created again
            self._prefix, self._seq, self._owners, self._deadlines = self._store.prefix, 0, {}, {}
        if self._is_outdated:
            self._seq, self._is_outdated = 0, False
        is_asked = False
        async for record in self._store.read_all(f"{STATE}*", after=self._seq):
            self._seq, key = record.seq, record.name.removeprefix(STATE)
            if not key.startswith(_PROBE):
                with Boundary(self._log, "a stored MQTT session"):
                    self._note_state(key, record)
            elif record.payload == _ALIVE:
                self._probes.pop(key.removeprefix(_PROBE), None)
            else:
                is_asked |= key == _PROBE + self._router_id
        if is_asked:
            await self._store.write_transient(STATE + _PROBE + self._router_id, _ALIVE)

    def _note_state(self, key: str, record: Record) -> None:
        self._owners.pop(key, None)
        self._deadlines.pop(key, None)
        try:
            state = decode_record(record.payload, State)
        except StoreError as error:
            self._on_error(error)
            return
        self._wills.note_state(key, state)
        if (state is None or state.owner != self._router_id) and (holder := self._locks.holder(key)) is not None:
            holder.on_replaced(record.seq)
        if state is not None and state.owner:
            self._owners[key] = sys.intern(state.owner)
        elif state is not None:
            self.schedule(key, find_deadline(state))

    async def _check_owners(self) -> None:
        others = set(self._owners.values()) - {self._router_id}
        self._probes = {owner: count for owner, count in self._probes.items() if owner in others}
        dead = {owner for owner, count in self._probes.items() if count >= PROBES_MAX}
        async with trio.open_nursery() as nursery:
            for owner in others - dead:
                nursery.start_soon(self._probe, owner)
        # This router's own sessions are locked, unless it failed to release them.
        dead.add(self._router_id)
        holder = self._locks.holder
        await self._settle({key: owner for key, owner in self._owners.items() if owner in dead and not holder(key)})

    async def _probe(self, owner: str) -> None:
        """Ask a router directly, or else through the stream: leafnodes that share a stream may not reach each other."""
        if await self._client.request(router_subject(owner), b"", timeout_s=PING_TIMEOUT_S):
            self._probes.pop(owner, None)
            return
        try:
            await self._store.write_transient(STATE + _PROBE + owner, _ASKED)
        except StoreError as error:
            self._probes.pop(owner, None)  # it could not have answered either
            self._on_error(error)
        else:
            self._probes[owner] = self._probes.get(owner, 0) + 1

    async def _settle(self, owners: dict[str, str]) -> None:
        """Adopt and release these sessions, if their owners are unchanged."""
        remaining = iter(owners.items())

        async def work() -> None:
            for key, owner in remaining:
                await self._settle_one(key, owner)

        async with trio.open_nursery() as nursery:
            for _ in range(min(len(owners), SESSIONS_AT_ONCE)):
                nursery.start_soon(work)

    async def _settle_one(self, key: str, owner: str) -> None:
        sweep, now = _Sweep(), trio.current_time()
        retry_at = now + INTERVAL_S
        is_due = self._deadlines.get(key, retry_at) <= now
        if is_due:
            self._deadlines[key] = retry_at  # in case this attempt fails
        if not self._locks.try_acquire(key, sweep):
            return
        try:
            found = await self._ownership.adopt(key, owner=owner)
            if isinstance(found, NotDue):
                deadline = found.deadline
            else:
                deadline = None if found is None else await self._ownership.release(found)
            if is_due and self._deadlines.get(key) == retry_at:
                del self._deadlines[key]
            self.schedule(key, deadline)
        except ConflictError:
            pass  # another router was first
        except StoreError as error:
            self._on_error(error)
        except Exception as error:
            report_internal_error(self._log, "a stored MQTT session", error)
        finally:
            self._locks.release(key, sweep)


def _after_pause(deadline: float) -> float:
    return max(deadline, trio.current_time() + PAUSE_MIN_S)
