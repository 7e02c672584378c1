"""The connections of users that have a connection limit, on this router and on all others.

Each router broadcasts numbered changes. A receiver that misses one asks for the whole list again.

See `docs/design/identity.md#account-limits`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import Struct

SILENT_TICKS_MAX: Final = 5
"""A router's connections stop counting once it has been silent for this many ticks."""
ROUTERS_MAX: Final = 4096
CHANGES_PER_UPDATE_MAX: Final = 4096


class Opened(Struct, frozen=True, array_like=True):
    """A connection of the user with this key. `started_ns` is wall-clock time."""

    cid: int
    user: bytes
    started_ns: int


class Update(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A router's changes. With `is_first`, it has no connections other than these."""

    router: int
    seq: int
    is_first: bool = False
    opened: tuple[Opened, ...] = ()
    closed: tuple[int, ...] = ()


class _Connection(NamedTuple):
    """Sorts from the oldest to the newest, in the same way on all routers."""

    started_ns: int
    router: int
    cid: int


class _Router:
    __slots__ = ("connections", "is_complete", "seq", "silent_ticks")

    def __init__(self) -> None:
        self.connections: dict[int, Opened] = {}
        self.is_complete = False
        self.seq = 0
        self.silent_ticks = 0


class UserCounts:
    """Counts connections by user. `router` distinguishes this router from all others."""

    def __init__(self, router: int) -> None:
        self.router: Final = router
        self._own = _Router()
        self._limits: dict[bytes, int] = {}
        """The latest limit of each user that has connected here."""
        self._others: dict[int, _Router] = {}
        self._by_user: dict[bytes, set[_Connection]] = {}
        self._changed: set[int] = set()
        self._grown: dict[bytes, None] = {}
        self._is_listed = False
        """Whether the other routers have been sent any connection that is still open."""

    def count(self, user: bytes, *, without_cid: int) -> int:
        """Return the number of a user's connections on all routers, other than one of this router."""
        excluded = self._own.connections.get(without_cid)
        return len(self._by_user.get(user, ())) - (excluded is not None and excluded.user == user)

    def add(self, opened: Opened, *, limit: int) -> None:
        """Count a connection of this router, or change its user's limit."""
        known = self._own.connections.get(opened.cid)
        if known is None or known.user != opened.user:
            self._insert(self.router, self._own, opened)
            self._changed.add(opened.cid)
        self._limits[opened.user] = limit
        self._grown[opened.user] = None

    def remove(self, cid: int) -> None:
        """Stop counting a connection of this router, if it was counted."""
        if cid in self._own.connections:
            self._delete(self.router, self._own, cid)
            self._changed.add(cid)

    def take_surplus(self) -> list[int]:
        """Return this router's connections that are among the newest of a user over its limit."""
        grown, self._grown = self._grown, {}
        return [
            connection.cid
            for user in grown
            if user in self._limits and len(self._by_user[user]) > self._limits[user]
            for connection in sorted(self._by_user[user])[self._limits[user] :]
            if connection.router == self.router
        ]

    # What this router sends.

    def take_updates(self, *, is_heartbeat: bool = False) -> list[Update]:
        """Return the changes since the last call. A heartbeat is sent even without any, while there are connections."""
        changed, self._changed = list(self._changed), set()
        return list(self._updates(changed)) if changed or (is_heartbeat and self._is_listed) else []

    def list_again(self) -> None:
        """Have the next updates list all connections."""
        if self._own.connections:
            self._changed, self._is_listed = set(self._own.connections), False

    def _updates(self, cids: list[int]) -> Iterator[Update]:
        own, is_first = self._own, not self._is_listed
        self._is_listed = bool(own.connections)
        for start in range(0, max(len(cids), 1), CHANGES_PER_UPDATE_MAX):
            part = cids[start : start + CHANGES_PER_UPDATE_MAX]
            own.seq += 1
            yield Update(
                router=self.router,
                seq=own.seq,
                is_first=is_first and start == 0,
                opened=tuple(own.connections[cid] for cid in part if cid in own.connections),
                closed=tuple(cid for cid in part if cid not in own.connections),
            )

    # What it receives.

    def apply(self, update: Update) -> None:
        """Record another router's changes."""
        if update.is_first:
            self._forget(update.router)
        if update.router not in self._others and len(self._others) >= ROUTERS_MAX:
            return
        other = self._others.setdefault(update.router, _Router())
        other.is_complete = update.is_first or (other.is_complete and update.seq == other.seq + 1)
        other.seq, other.silent_ticks = update.seq, 0
        for cid in update.closed:
            self._delete(update.router, other, cid)
        for opened in update.opened:
            self._insert(update.router, other, opened)
            self._grown[opened.user] = None

    def tick(self) -> list[int]:
        """Forget the routers that have fallen silent, and return those whose list is incomplete."""
        for router, other in tuple(self._others.items()):
            other.silent_ticks += 1
            if other.silent_ticks > SILENT_TICKS_MAX:
                self._forget(router)
        return [router for router, other in self._others.items() if not other.is_complete]

    def _forget(self, router: int) -> None:
        if (other := self._others.pop(router, None)) is not None:
            for cid in tuple(other.connections):
                self._delete(router, other, cid)

    def _insert(self, router: int, state: _Router, opened: Opened) -> None:
        self._delete(router, state, opened.cid)
        state.connections[opened.cid] = opened
        self._by_user.setdefault(opened.user, set()).add(_Connection(opened.started_ns, router, opened.cid))

    def _delete(self, router: int, state: _Router, cid: int) -> None:
        if (opened := state.connections.pop(cid, None)) is not None:
            connections = self._by_user[opened.user]
            connections.remove(_Connection(opened.started_ns, router, cid))
            if not connections:
                del self._by_user[opened.user]
                self._limits.pop(opened.user, None)
