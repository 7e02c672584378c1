"""Tells the system account what happens here: who comes and goes, how this server is doing (reference: security 8.3).

Promise: what nobody listens to is not even written. What happened is noted at once and told with the next `flush`, in
order; so one question to the engine is enough for many connections. Invariants: nothing is told without a system account,
nor after this server has said that it ends. Deliberately absent: waiting, see `system_events_loop`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

from msgspec import Struct

from services.router.audience import Audience
from services.router.closed_ring import Closed
from services.router.own_traffic import OwnTraffic
from services.router.parties import UNKNOWN_ACCOUNT, client_of
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.forwarding import EngineControl
from services.shared.engine.views import AccountView
from services.shared.member.accounts import GLOBAL_ACCOUNT, AccountNumbers
from services.shared.member.events import (
    SHUTDOWN_OF_ALL,
    STATSZ_OF_ALL,
    AccountSubjects,
    Ended,
    Who,
    account_subjects,
    connect_event,
    disconnect_event,
    server_subjects,
)
from services.shared.member.heartbeat import AccountPulse, Heartbeat
from services.shared.member.known_servers import KnownServers, server_of
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.json_text import compact

EVENT_TAGS: Final = 1 << 15
"""What servers tell of themselves is heard with tags from here on."""
_STATSZ_TAG: Final = EVENT_TAGS
_SHUTDOWN_TAG: Final = EVENT_TAGS + 1
_EVENT_TAGS_END: Final = EVENT_TAGS + 2


class Speaker(Struct, frozen=True, kw_only=True):
    """What this server says of itself: the block of its next message, its statistics, the figures of an account.

    `figures` takes the account's name and view, and its number of leaf nodes; `draw_id` makes up the name of an event.
    """

    server_id: str
    block: Callable[[], dict[str, Any]]
    statistics: Callable[[], bytes]
    figures: Callable[[str, AccountView, int], dict[str, Any]]
    draw_id: Callable[[], str]


class _Came(Struct, frozen=True):
    """A connection was let in, as a `leaf` that of a leaf node that came. Without `who` the engine did it, and knows who."""

    cid: int
    account: str
    note: bytes = b""
    who: Who | None = None
    leaf: bool = False


class _Went(Struct, frozen=True):
    """A connection has ended, which was in this account. Who a leaf node was is known; who a client was its note says."""

    account: str
    closed: Closed
    who: Who | None = None

    @property
    def is_counted(self) -> bool:
        """Whether it was let in."""
        return self.closed.account is not None and self.account != UNKNOWN_ACCOUNT

    def find(self) -> Who:
        """Who it was."""
        if self.who is not None:
            return self.who
        return client_of(self.closed.cid, json.loads(self.closed.note), rtt_ns=self.closed.view.rtt_ns)


class _Left(Struct, frozen=True):
    """A connection went from this account to another one."""

    account: str


_News: TypeAlias = _Came | _Went | _Left


def is_event(tag: int) -> bool:
    """Whether a message with this tag is what servers tell of themselves."""
    return EVENT_TAGS <= tag < _EVENT_TAGS_END


class SystemEvents:
    """Notes and tells. `now_ns` is of a clock that never goes back, `wall_ns` is wall-clock time."""

    def __init__(
        self, own: OwnTraffic, *, engine: EngineControl, numbers: AccountNumbers, speaker: Speaker, now_ns: int
    ) -> None:
        self._own = own
        self._engine = engine
        self._numbers = numbers
        self._speaker = speaker
        self._account: int | None = None
        self._audience: Audience | None = None
        self._news: list[_News] = []
        self._unnamed: dict[int, _Came] = {}
        self._subjects: dict[str, AccountSubjects] = {}
        self._mine = server_subjects(speaker.server_id)
        self._heart = Heartbeat(now_ns)
        self._pulse = AccountPulse()
        self.known = KnownServers(speaker.server_id)
        self.leafs_of: Callable[[str], int] = lambda account: 0
        self.has_gateways = False
        self.is_leaving = False
        self.speaks_for_node = True
        """False in further routers, which report only their own clients' connects and disconnects."""
        self.of_node: Callable[[str, AccountView], AccountView] = lambda name, view: view

    def open(self, account: int) -> None:
        """Tells this account from now on, and listens there for other servers."""
        self._account, self._audience = account, Audience(self._engine, account=account)
        if not self.speaks_for_node:
            return
        self._own.subscribe(account=account, subject=STATSZ_OF_ALL, tag=_STATSZ_TAG)
        self._own.subscribe(account=account, subject=SHUTDOWN_OF_ALL, tag=_SHUTDOWN_TAG)

    # What happens.

    def admitted(self, cid: int, account: str, note: bytes = b"") -> None:
        """A client was let in; without a note the engine has it."""
        if self._account is not None:
            self._news.append(_Came(cid, account, note))

    def left(self, account: str) -> None:
        """An account's number of connections has changed without a connect or disconnect in this router."""
        if self._account is not None:
            self._news.append(_Left(account))

    def ended(self, closed: Closed) -> None:
        """A client has ended. Who was let in nowhere counts as one of the global account."""
        if self._account is None:
            return
        if closed.account is not None:
            account = self._numbers.name(closed.account)
        else:
            account = json.loads(closed.note).get("account", GLOBAL_ACCOUNT)
        self._news.append(_Went(account, closed))

    def leaf_joined(self, who: Who, *, dialled: bool) -> None:
        """A leaf node was let in, or a hub took this server in that it had `dialled`."""
        if self._account is not None:
            self._news.append(_Came(who.cid, who.account, who=who, leaf=not dialled))

    def leaf_ended(self, who: Who, closed: Closed) -> None:
        """The connection of a leaf node has ended."""
        if self._account is not None:
            self._news.append(_Went(who.account, closed, who))

    # What is told.

    def flush(self, *, now_ns: int, wall_ns: int, reported: bool = True) -> None:
        """Tells what was noted; `reported` if all of it came of what the engine has reported."""
        if not self._news or self._audience is None:
            return
        news, self._news = self._news, []
        wanted = self._wanted(self._audience, news, afresh=not reported)
        counts = self._counts(news, wanted)
        for each in news:
            match each:
                case _Came():
                    self._tell_figures(each.account, counts, wanted, now_ns=now_ns)
                    self._tell_coming(each, wanted, news, wall_ns=wall_ns)
                case _Left():
                    self._tell_figures(each.account, counts, wanted, now_ns=now_ns)
                case _Went():
                    if each.is_counted:
                        self._tell_figures(each.account, counts, wanted, now_ns=now_ns)
                    self._tell_going(each, wanted)

    def tick(self, *, now_ns: int) -> int:
        """Tells what is due; when something is due next."""
        if self._heart.beat(now_ns):
            self.tell_statistics(now_ns=now_ns)
        self.known.sweep(now_ns)
        due = self._pulse.due(now_ns)
        if due:
            self._repeat_figures(due, now_ns=now_ns)
        return self._pulse.next_ns(at_latest_ns=self._heart.due_ns)

    def tell_statistics(self, *, now_ns: int) -> None:
        """Tells how this server is doing, if anybody listens and it was not told just now."""
        if self._account is None or not self._wants([self._mine.statsz]):
            return
        if self._heart.may_tell(now_ns):
            self._own.publish(account=self._account, subject=self._mine.statsz, body=self._speaker.statistics())

    def lame_duck(self) -> None:
        """This server moves its clients away; nothing follows about its end."""
        self._say(self._mine.lame_duck)
        self.is_leaving = True

    def shutdown(self) -> None:
        """This server ends; nothing follows."""
        if not self.is_leaving:
            self._say(self._mine.shutdown)
        self._account = self._audience = None

    def _say(self, subject: bytes) -> None:
        if self._account is not None and self.speaks_for_node:
            self._own.publish(account=self._account, subject=subject, body=compact(self._speaker.block()))

    # What others tell.

    def take(self, event: Delivery, *, now_ns: int) -> None:
        """Another server told of itself: a `deliver` event."""
        tag, subject = event.tag, event.subject
        server_id, name, cluster = server_of(subject, event.payload)
        if not server_id:
            return
        if tag == _SHUTDOWN_TAG:
            self.known.gone(server_id)
        elif self.known.heard(server_id, now_ns, name=name, cluster=cluster):
            self.tell_statistics(now_ns=now_ns)

    # Inside.

    def _of(self, account: str) -> AccountSubjects:
        found = self._subjects.get(account)
        if found is None:
            found = self._subjects[account] = account_subjects(account)
        return found

    def _wants(self, subjects: list[bytes]) -> set[bytes]:
        """Those of the subjects that somebody listens to now."""
        return set() if self._audience is None else self._audience.wanting(subjects, afresh=True)

    def _wanted(self, audience: Audience, news: Iterable[_News], *, afresh: bool) -> set[bytes]:
        """The subjects that somebody listens to, of those that the news may be told on."""
        asked = [self._mine.auth_error]
        for name in dict.fromkeys(each.account for each in news):
            subjects = self._of(name)
            asked += (subjects.connect, subjects.disconnect, *subjects.conns, subjects.leafnode_connect)
        return audience.wanting(asked, afresh=afresh)

    def _counts(self, news: Iterable[_News], wanted: set[bytes]) -> dict[str, AccountView]:
        """The accounts whose figures are to be told: those that change, once each."""
        names = {each.account for each in news if not isinstance(each, _Went) or each.is_counted} - {GLOBAL_ACCOUNT}
        if not any(subject in wanted for name in names for subject in self._of(name).conns):
            return {}
        views = ((self._numbers.name(view.number), view) for view in self._engine.views.accounts())
        return {name: self.of_node(name, view) for name, view in views if name in names}

    def _tell_figures(self, account: str, counts: dict[str, AccountView], wanted: set[bytes], *, now_ns: int) -> None:
        if account == GLOBAL_ACCOUNT or not self.speaks_for_node:
            return
        self._pulse.told(account, now_ns)
        view = counts.pop(account, None)
        if view is None or self._account is None:
            return
        event = self._speaker.figures(account, view, self.leafs_of(account))
        for subject in self._of(account).conns:
            # Each is a message of its own, with its own number.
            body = compact({**event, "server": self._speaker.block()})
            if subject in wanted:
                self._own.publish(account=self._account, subject=subject, body=body)

    def _repeat_figures(self, names: list[str], *, now_ns: int) -> None:
        if self._account is None:
            return
        views = {self._numbers.name(view.number): view for view in self._engine.views.accounts()}
        views = {name: self.of_node(name, views[name]) for name in names if name in views}
        busy = {
            name: views[name] for name in names if name in views and (views[name].connections or self.leafs_of(name))
        }
        wanted = self._wants([subject for name in busy for subject in self._of(name).conns])
        for name in tuple(busy):
            self._tell_figures(name, busy, wanted, now_ns=now_ns)

    def _tell_coming(self, came: _Came, wanted: set[bytes], news: Iterable[_News], *, wall_ns: int) -> None:
        subjects = self._of(came.account)
        if subjects.connect in wanted:
            who = came.who or self._find(came, news)
            if who is None:
                self._unnamed[came.cid] = came  # its end is on the way, and says who it was
            else:
                self._publish_coming(who, subjects, wall_ns=wall_ns)
        if came.leaf and self.has_gateways and subjects.leafnode_connect in wanted:
            body = compact({"server": self._speaker.block(), "acc": came.account})
            self._publish(subjects.leafnode_connect, body)

    def _publish_coming(self, who: Who, subjects: AccountSubjects, *, wall_ns: int) -> None:
        speaker = self._speaker
        body = connect_event(who, event_id=speaker.draw_id(), now_ns=wall_ns, server=speaker.block())
        self._publish(subjects.connect, compact(body))

    def _tell_going(self, went: _Went, wanted: set[bytes]) -> None:
        closed = went.closed
        came = self._unnamed.pop(closed.cid, None)
        if came is not None:
            self._publish_coming(went.find(), self._of(came.account), wall_ns=closed.stopped_ns)
        told = []
        if closed.reason == int(CloseReason.AUTHENTICATION_FAILURE):
            told.append(self._mine.auth_error)
        if went.account != UNKNOWN_ACCOUNT:
            told.append(self._of(went.account).disconnect)
        for subject in told:
            if subject in wanted:
                event_id, server = self._speaker.draw_id(), self._speaker.block()
                self._publish(subject, compact(disconnect_event(_end(went), event_id=event_id, server=server)))

    def _publish(self, subject: bytes, body: bytes) -> None:
        if self._account is not None:
            self._own.publish(account=self._account, subject=subject, body=body)

    def _find(self, came: _Came, news: Iterable[_News]) -> Who | None:
        """Who a client is; None when it has ended, and its end was not reported yet."""
        if came.note:
            return client_of(came.cid, json.loads(came.note))
        views = self._engine.views.connections([came.cid])
        if views and views[0].about:
            return client_of(came.cid, json.loads(views[0].about))
        ends = (each for each in news if isinstance(each, _Went) and each.closed.cid == came.cid)
        return next((end.find() for end in ends), None)


def _end(went: _Went) -> Ended:
    traffic = went.closed.view.traffic
    return Ended(
        who=went.find(),
        stopped_ns=went.closed.stopped_ns,
        sent=(traffic.in_msgs, traffic.in_bytes),
        received=(traffic.out_msgs, traffic.out_bytes),
        reason=went.closed.reason_text,
    )
