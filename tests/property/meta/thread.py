"""What the control plane of a node takes for its stream thread: the same calls and events, over simulated groups."""

from __future__ import annotations

import json
import os
import random
from collections.abc import Sequence
from typing import Any

from services.shared.engine.stream_events import (
    MembershipChanged,
    MetaEntryCommitted,
    MetaSnapshotReceived,
    RequestCompleted,
    RequestFailure,
    RoleChanged,
    StreamEvent,
)
from services.shared.engine.streams import GROUP_BITS, PUBLISH, Who
from tests.property.meta.groups import META, Group, Groups, Peer

UNAVAILABLE = RequestFailure(503, 10008, "JetStream system temporarily unavailable")
STATE = {"messages": 0, "bytes": 0, "first_seq": 0, "last_seq": 0, "consumer_count": 0}
Subscription = tuple[int, str, str, int]


class SimulatedThread:
    """See `StreamThread`. It ends with its process; what is on disk is in the groups."""

    def __init__(self, groups: Groups, dice: random.Random, *, me: Peer) -> None:
        self._groups = groups
        self._dice = dice
        self.me = me
        self.knows_meta = self._has(META) and groups.by_number[META].replicas[me[0]].was_member
        self.groups = sorted(number for number in groups.by_number if number != META and self._has(number))
        self.subscriptions: set[Subscription] = set()
        self.events_fd = os.eventfd(0, os.EFD_NONBLOCK)
        self._events: list[StreamEvent] = []
        self._opened: set[int] = set()
        self._roles: dict[int, tuple[str, int]] = {}
        self._terms: dict[int, int] = {}
        self._late: dict[int, float] = {}
        self._told = -1
        self._state = (0, b"")
        self._asked: dict[bytes, int] = {}

    def _has(self, group: int) -> bool:
        found = self._groups.by_number.get(group)
        return found is not None and self.me[0] in found.replicas

    def close(self) -> None:
        """The process has ended."""
        os.close(self.events_fd)

    # Events.

    def _put(self, event: StreamEvent) -> None:
        self._events.append(event)
        os.eventfd_write(self.events_fd, 1)

    def _answer(self, ticket: int, answer: Any) -> None:
        self._put(RequestCompleted(ticket, json.dumps(answer), None))

    def _refuse(self, ticket: int) -> None:
        self._put(RequestCompleted(ticket, None, UNAVAILABLE))

    def events(self, *, at_most: int) -> list[StreamEvent]:
        taken, self._events = self._events[:at_most], self._events[at_most:]
        if not taken:
            os.eventfd_read(self.events_fd)
        return taken

    def follow(self, group: Group, now: float, through: int | None) -> None:
        """Tells the control plane what is new in a group."""
        number, replica = group.number, group.replicas.get(self.me[0])
        if replica is None or not (number == META or number in self._opened):
            return
        hears = group.leader > 0 and self._groups.reaches(group.leader, self.me[0])
        if number == META and hears and self._told >= 0:
            self._hand_out(group, replica.position)
        role, known = self._role(group, replica.peer, hears=hears), self._roles.get(number)
        if role == known and role[0] == "leader" and self._terms[number] != group.terms:
            role = "follower", 0  # others led in between, or nobody
        if role != known and self._notices(number, known, now):
            if role[0] == "leader" and number == META and self._told < len(group.log):
                return  # it has to know everything first
            self._roles[number], self._terms[number] = role, group.terms
            if number == META and role[0] != "leader":
                self._give_up()
            self._put(RoleChanged(number, *role, group.terms))
        if through is not None and group.leader == self.me[0]:
            self._put(MembershipChanged(number, through, sorted(group.nodes)))

    def _notices(self, number: int, known: tuple[str, int] | None, now: float) -> bool:
        """Who led may believe so for a while."""
        if known is None or known[0] != "leader":
            return True
        if now < self._late.setdefault(number, now + self._delay()):
            return False
        del self._late[number]
        return True

    def _delay(self) -> float:
        return self._dice.choice((0.0, 0.0, 0.5, 2.0))

    def _role(self, group: Group, me: Peer, *, hears: bool) -> tuple[str, int]:
        if group.leader == me[0]:
            return "leader", me[0]
        return "follower" if me in group.members else "outsider", group.leader if hears else 0

    def _hand_out(self, group: Group, position: int) -> None:
        if self._told < group.floor:
            index, state = self._groups.state
            if index > self._told:
                self._told = -1  # until that is stored
                self._put(MetaSnapshotReceived(index, state))
            return
        for index in range(self._told + 1, min(position, len(group.log)) + 1):
            self._put(MetaEntryCommitted(index, group.log[index - 1]))
            self._asked.pop(group.log[index - 1], None)
            self._told = index

    def _give_up(self) -> None:
        for ticket in self._asked.values():
            self._refuse(ticket)
        self._asked.clear()

    # The group of the control plane.

    def create_meta(self) -> None:
        self._groups.create(META, self.me, [self.me])
        self._told = max(self._told, 0)

    def join_meta(self, nodes: Sequence[int]) -> None:
        if not self._has(META):
            self._groups.join(META, self.me[0])
        self._told = max(self._told, 0)

    def propose(self, entry: bytes, ticket: int) -> None:
        group = self._groups.by_number.get(META)
        if group is None or self._roles.get(META, ("", 0))[0] != "leader":
            self._refuse(ticket)
            return
        self._asked[entry] = ticket
        # What one says that leads no more is never in the log after the next one's words.
        if group.leader == self.me[0]:
            group.proposed.append(entry)

    def stored(self, index: int, state: bytes) -> None:
        self._state = (index, state)
        if self._told < index:
            self._told = index
        group = self._groups.by_number.get(META)
        if group is not None and group.leader == self.me[0] and index > self._groups.state[0]:
            self._groups.state = self._state
            group.floor = index if self._dice.random() < 0.5 else group.floor

    # Streams.

    def open_stream(self, who: Who, config: str, ticket: int, *, birth: Sequence[Peer], nodes: Sequence[int]) -> None:
        if not self._has(who.group):
            if tuple(nodes) == (self.me[0],):
                self._groups.create(who.group, self.me, [self.me])
            elif self.me in [tuple(peer) for peer in birth]:
                self._groups.create(who.group, self.me, [(node, life) for node, life in birth])
            else:
                self._groups.join(who.group, self.me[0])
        self._opened.add(who.group)
        self._roles.pop(who.group, None)
        self._answer(ticket, {"consumers": []})

    def remove_stream(self, group: int, ticket: int) -> None:
        self._opened.discard(group)
        self._roles.pop(group, None)
        if self._has(group):
            del self._groups.by_number[group].replicas[self.me[0]]
        self._answer(ticket, {})

    def order(self, group: int, text: str, ticket: int) -> None:
        found = self._groups.by_number[group]
        if found.leader == self.me[0] and self._groups.commit(found, text.encode()):
            self._answer(ticket, {})
        else:
            self._refuse(ticket)

    def view(self, group: int, question: str, ticket: int) -> None:
        self._answer(ticket, {"state": STATE} if "info" in question else {"consumers": []})

    def operate(self, operation: Any, ticket: int = 0) -> None:
        self._answer(ticket, {})

    def group_view(self, group: int, ticket: int) -> None:
        found = self._groups.by_number[group]
        voters = sorted(node for node, _ in found.members)
        ends = {"commit": len(found.log), "applied": len(found.log)}
        self._answer(ticket, {"leader": found.leader, "voters": voters, "others": [], **ends})

    def confirm(self, group: int, ticket: int) -> None:
        if self._groups.by_number[group].leader == self.me[0]:
            self._answer(ticket, {})
        else:
            self._refuse(ticket)

    def change_members(self, group: int, order: int, nodes: Sequence[int]) -> None:
        found = self._groups.by_number[group]
        if found.leader == self.me[0]:
            self._groups.change(found, order, nodes)

    def transfer(self, group: int, node: int) -> None:
        self._groups.transfer(self._groups.by_number[group], self.me[0], node)

    def serves(self, group: int) -> bool:
        """Whether messages for a stream come here."""
        return any(tag == group << GROUP_BITS | PUBLISH for _, _, _, tag in self.subscriptions)

    # What has no part in this.

    def subscribe(self, wanted: Sequence[Subscription]) -> None:
        self.subscriptions.update(wanted)

    def take_back(self, unwanted: Sequence[tuple[int, str, int]]) -> None:
        self.unsubscribe(unwanted)

    def unsubscribe(self, unwanted: Sequence[tuple[int, str, int]]) -> None:
        gone = set(unwanted)
        self.subscriptions = {each for each in self.subscriptions if (each[0], each[1], each[3]) not in gone}

    def allow(self, account: int | None, *, memory_bytes: int, file_bytes: int) -> None:
        """Nothing is measured."""

    def watch_interest(self, account: int, subject: str, queue: str, watch: int) -> None:
        """There are no consumers."""

    def forget_watch(self, watch: int) -> None:
        """There are no consumers."""
