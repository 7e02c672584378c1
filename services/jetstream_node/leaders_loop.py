"""Who leads which group, as this node knows it, and waiting until somebody does."""

from __future__ import annotations

import time
from typing import Final

from msgspec import Struct

from services.jetstream_node.signals_loop import Signals

LATELY_NS: Final = 4_000_000_000
"""How long a former leader makes sure that its heir has noticed."""
HAND_OVER_S: Final = 0.5
"""How long a leader that hands over takes nothing new, unless somebody else leads earlier."""


class Heir(Struct, frozen=True):
    """Who leads now, by its number, and the number of its time."""

    number: int
    term: int


class Leaders:
    """The leaders of the groups that this node belongs to. `me` is its number."""

    def __init__(self, me: int) -> None:
        self.me = me
        self.elections_won = 0
        self._leaders: dict[int, tuple[int, int]] = {}
        self._away: dict[int, int] = {}
        self._led: dict[int, int] = {}
        self._terms: dict[int, int] = {}
        self._hands_over: set[int] = set()
        self._signals = Signals()

    def take(self, group: int, leader: int, *, term: int) -> None:
        """A group has another leader, 0 for nobody."""
        self._terms[group] = term
        before = self._leaders.get(group, (0, 0))[0]
        if before != leader:
            self._leaders[group] = leader, time.time_ns()
            self.elections_won += leader == self.me and term > 1
            if before == self.me:
                self._led[group] = time.time_ns()
                self._hands_over.discard(group)
        self._signals.changed(group)

    def forget(self, group: int) -> None:
        """This node does not belong to a group any more."""
        self._leaders.pop(group, None)
        self._led.pop(group, None)
        self._terms.pop(group, None)
        self._hands_over.discard(group)

    def miss(self, number: int) -> None:
        """A node is out of reach: until it comes back, or others have chosen, its groups have no leader."""
        self._away[number] = time.time_ns()

    def greet(self, number: int, *, anew: bool) -> None:
        """A node is there. One that has started `anew` leads nothing until it is chosen again."""
        missed_ns = self._away.pop(number, 0)
        for group, (leader, since_ns) in self._leaders.items() if missed_ns else ():
            if anew and leader == number and since_ns < missed_ns:
                self._leaders[group] = 0, 0
            self._signals.changed(group)

    def of(self, group: int) -> int:
        """Who leads a group; 0 when nobody does or nobody has said so."""
        leader = self._leaders.get(group, (0, 0))[0]
        return 0 if leader in self._away else leader

    def term(self, group: int) -> int:
        """The Raft term as of the last change of role."""
        return self._terms.get(group, 0)

    def since_ns(self, group: int) -> int:
        """When that began, by the wall clock."""
        return self._leaders.get(group, (0, 0))[1]

    def is_me(self, group: int) -> bool:
        """Whether this node leads a group."""
        return self.of(group) == self.me

    def heir(self, group: int) -> Heir | None:
        """Who leads a group that this node led until a moment ago."""
        leader = self.of(group)
        return Heir(leader, self._terms[group]) if leader and self._has_lost(group) else None

    def hand_over(self, group: int) -> None:
        """This node has asked another one to lead a group: the group takes nothing new before that one does."""
        if self.is_me(group):
            self._hands_over.add(group)

    def is_passing(self, group: int) -> bool:
        """Whether the lead of a group is passing from this node to another one, or has just done so."""
        return group in self._hands_over or self._has_lost(group)

    def _has_lost(self, group: int) -> bool:
        return not self.is_me(group) and time.time_ns() < self._led.get(group, 0) + LATELY_NS

    async def found(self, group: int, *, within_s: float) -> int:
        """Who leads a group, after waiting for somebody to do so; 0 when nobody did in time."""
        if group in self._hands_over:
            await self.given_up(group, within_s=HAND_OVER_S)
            self._hands_over.discard(group)
        return await self._signals.until(group, lambda: self.of(group), within_s=within_s)

    async def taken_over(self, group: int, term: int, *, within_s: float) -> bool:
        """Whether this node leads a group in this term. It is given time to hear that there is such a term."""

        def is_clear() -> bool:
            known = self._terms.get(group, 0)
            return known > term or (known == term and self.of(group) > 0)

        await self._signals.until(group, is_clear, within_s=within_s)
        return self.is_me(group) and self._terms[group] == term

    async def given_up(self, group: int, *, within_s: float) -> None:
        """Waits until another node leads a group."""
        await self._signals.until(group, lambda: not self.is_me(group), within_s=within_s)
