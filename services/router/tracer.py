"""Publishes the events about traced messages."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from services.router.message_trace import Crossing, Hop, TracedMessage, trace_event
from services.router.own_traffic import OwnTraffic
from services.shared.engine.events import (
    EgressStep,
    MessageTraced,
    ServiceImportStep,
    StreamExportStep,
    TraceStep,
)
from services.shared.engine.forwarding import Forwarding
from services.shared.member.accounts import AccountNumbers

GZIP_HEADER = b"NATS/1.0\r\nContent-Encoding: gzip\r\n\r\n"


class Tracer:
    """Turns what the engine noted about a traced message into the event its publisher asked for."""

    __slots__ = ("_engine", "_numbers", "_own", "_server")

    def __init__(
        self, *, engine: Forwarding, own: OwnTraffic, numbers: AccountNumbers, server: Callable[[], dict[str, Any]]
    ) -> None:
        """`server` gives the block about this server."""
        self._engine = engine
        self._own = own
        self._numbers = numbers
        self._server = server

    def report(self, event: MessageTraced, *, now_ns: int) -> None:
        """Publishes the event for a `traced` event of the engine. `now_ns` is wall-clock time."""
        message = TracedMessage(
            account=self._numbers.name(event.account),
            subject=_decode(event.subjects.published),
            mapped=_decode(event.subjects.mapped),
            header=event.headers,
            size_bytes=event.size_bytes,
            publisher=Hop(cid=event.cid, name=self._name(event.cid)),
            steps=[self._step(step) for step in event.steps],
            unnamed=event.omitted_steps,
        )
        body = trace_event(message, server=self._server(), now_ns=now_ns)
        headers = b""
        if event.gzip:
            # Imported here: hardly anybody asks for it.
            import gzip

            headers, body = GZIP_HEADER, gzip.compress(body)
        self._own.publish(account=event.account, subject=event.subjects.destination, headers=headers, body=body)

    def _step(self, step: TraceStep) -> Hop | Crossing:
        account = "" if step.account is None else self._numbers.name(step.account)
        match step:
            case EgressStep(cid=cid, subject=subject, queue=queue):
                return Hop(cid=cid, name=self._name(cid), account=account, subject=_decode(subject), queue=_decode(queue))
            case StreamExportStep():
                return Crossing(kind="se", account=account, before="", after=_decode(step.to_subject))
            case ServiceImportStep():
                return Crossing(kind="si", account=account, before=_decode(step.from_subject), after=_decode(step.to_subject))

    def _name(self, cid: int) -> str:
        views = self._engine.views.connections([cid])
        if not views or not views[0].about:
            return ""
        name: str = json.loads(views[0].about).get("name", "")
        return name


def _decode(subject: bytes) -> str:
    return subject.decode(errors="replace")
