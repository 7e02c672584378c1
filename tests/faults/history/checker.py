"""Finds the acknowledged messages whose absence, or whose presence after a purge, the history does not explain.

A request runs in the term of the leader that it was sent to, at a successor within the holding limit, or never. It can
therefore remove only messages that were sent before its success was reported, and before its time ran out. An error
counts as no answer, because the request may still have run. No message is old enough to expire.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from tests.faults.history.records import (
    NEVER,
    DeleteMessage,
    DeleteStream,
    Fault,
    FaultKind,
    History,
    Publish,
    Purge,
    Read,
    Request,
    Stream,
    Update,
)

HOLDING_LIMIT_S = 4.0
MARGIN_S = 2.0
"""The time that a request may spend in sockets and queues, in addition to the holding limit."""
_PAUSES_OF_THE_ROUTER = (FaultKind.PAUSE, FaultKind.PAUSE_ROUTER)
_PAUSES = (*_PAUSES_OF_THE_ROUTER, FaultKind.PAUSE_JETSTREAM)


class Anomaly(Enum):
    LOST = "missing, and no limit or request explains that"
    NOT_PURGED = "present after a later purge succeeded"


@dataclass(frozen=True)
class Finding:
    """`read` is the first read that showed the anomaly for these messages."""

    anomaly: Anomaly
    read: Read
    messages: list[Request]


@dataclass(frozen=True)
class _Removal:
    """A request that can remove messages. It cannot affect those that were sent after `until`."""

    request: Request
    until: float


def check(history: History, *, margin_s: float = MARGIN_S) -> list[Finding]:
    """Return the findings in the order of their reads."""
    streams = dict.fromkeys(read.stream for read in history.reads)
    findings = [each for stream in streams for each in _StreamChecker(history, stream, margin_s).find_anomalies()]
    return sorted(findings, key=lambda finding: finding.read.began_at)


class _StreamChecker:
    def __init__(self, history: History, stream: Stream, margin_s: float) -> None:
        self._history, self._stream, self._bound_s = history, stream, HOLDING_LIMIT_S + margin_s
        requests = [request for request in history.requests if request.stream == stream]
        self._publishes = [request for request in requests if isinstance(request.operation, Publish)]
        self._lifts = [request for request in requests if request.operation == Update(max_msgs=0)]
        self._removals = [removal for request in requests if (removal := self._as_removal(request))]

    def find_anomalies(self) -> Iterator[Finding]:
        unsettled = [publish for publish in self._publishes if publish.has_succeeded]
        for read in (read for read in self._history.reads if read.stream == self._stream):
            due = [message for message in unsettled if message.succeeded_at < read.began_at]
            missing = [message for message in due if message.number not in read.messages]
            lost = [message for message in missing if not self._is_absence_explained(message, read)]
            kept = [message for message in due if message.number in read.messages and self._was_purged(message, read)]
            if lost:
                yield Finding(Anomaly.LOST, read, lost)
            if kept:
                yield Finding(Anomaly.NOT_PURGED, read, kept)
            settled = {message.number for message in (*missing, *kept)}
            unsettled = [message for message in unsettled if message.number not in settled]

    # How long a request can take effect

    def _as_removal(self, request: Request) -> _Removal | None:
        match request.operation:
            case Purge() | DeleteMessage():
                # An entry of the stream's log that commits late still precedes every message that was sent later.
                return _Removal(request, self._find_deadline(request))
            case DeleteStream() if not self._stream.host:
                # An entry of the meta log can commit late while the stream goes on acknowledging messages.
                return _Removal(request, min(request.succeeded_at, self._find_lift_after(request)))
            case DeleteStream():
                # The only replica acknowledges messages until it learns of the deletion, which does not wait for it.
                return _Removal(request, self._find_lift_after(request))
            case Update(max_msgs=limit) if limit:
                return _Removal(request, self._find_lift_after(request))
        return None

    def _find_deadline(self, request: Request) -> float:
        """Return the time by which a request has entered a log, if it ever does."""
        deadline = request.sent_at + self._bound_s
        for fault in self._history.faults:
            if fault.began_at < deadline and request.sent_at < fault.ended_at and self._may_delay(fault, request):
                deadline = fault.ended_at + self._bound_s
        return min(deadline, request.succeeded_at)

    def _may_delay(self, fault: Fault, request: Request) -> bool:
        """A paused node may run a request late if it is the client's own node, or if it still leads afterwards."""
        if fault.kind not in _PAUSES:
            return False
        if fault.kind in _PAUSES_OF_THE_ROUTER and fault.node == request.connection.node:
            return True
        if isinstance(request.operation, Update | DeleteStream):
            witnesses = [each for each in self._history.requests if isinstance(each.operation, Update | DeleteStream)]
        elif self._stream.host:
            return fault.node == self._stream.host
        else:
            witnesses = self._publishes
        # A request that was sent and answered during the pause shows that another node leads the group.
        return not any(fault.began_at < each.sent_at and each.succeeded_at < fault.ended_at for each in witnesses)

    def _find_lift_after(self, request: Request) -> float:
        """Return the time of the first success of an update without a limit that certainly ran after `request`.

        The stream has then applied all earlier changes of the meta group.
        """
        deadline = self._find_deadline(request)
        return min((lift.succeeded_at for lift in self._lifts if lift.sent_at > deadline), default=NEVER)

    # What can remove a message

    def _is_absence_explained(self, message: Request, read: Read) -> bool:
        return self._is_overwritten(message, read) or any(
            self._may_remove(removal, message, read)
            for removal in self._removals
            if message.sent_at < removal.until and removal.request.sent_at < read.ended_at
        )

    def _may_remove(self, removal: _Removal, message: Request, read: Read) -> bool:
        match removal.request.operation:
            case Purge() as purge:
                return _is_selected(message, purge) and not self._waited_in_order(removal.request, message)
            case DeleteMessage(seq=seq):
                return seq == message.seq and not self._waited_in_order(removal.request, message)
            case Update(max_msgs=limit):
                return len(self._list_possibly_newer(message, sent_before=min(removal.until, read.ended_at))) >= limit
        return True

    def _is_overwritten(self, message: Request, read: Read) -> bool:
        if not self._stream.per_subject:
            return False
        newer = self._list_possibly_newer(message, sent_before=read.ended_at)
        return sum(each.operation == message.operation for each in newer) >= self._stream.per_subject

    def _list_possibly_newer(self, message: Request, *, sent_before: float) -> list[Request]:
        """Return the publishes that the stream may have stored after `message`."""
        return [
            each
            for each in self._publishes
            if each.sent_at < sent_before and message.sent_at < each.succeeded_at and each is not message
            if each.seq > message.seq or (not each.has_succeeded and message.sent_at < self._find_deadline(each))
        ]

    def _was_purged(self, message: Request, read: Read) -> bool:
        return any(
            isinstance(purge.operation, Purge)
            and purge.succeeded_at < read.began_at
            and (message.succeeded_at < purge.sent_at or self._waited_in_order(message, purge))
            and _is_selected(message, purge.operation)
            for purge in (removal.request for removal in self._removals)
        )

    def _waited_in_order(self, first: Request, second: Request) -> bool:
        """One connection's requests take effect in their order if they wait for the stream's leader."""
        return (
            first.connection == second.connection
            and first.number < second.number
            and any(
                (vacancy.stream, vacancy.node) == (self._stream, first.connection.node)
                and vacancy.began_at < first.sent_at < vacancy.ended_at
                for vacancy in self._history.vacancies
            )
        )


def _is_selected(message: Request, purge: Purge) -> bool:
    return not purge.subject or message.operation == Publish(purge.subject)
