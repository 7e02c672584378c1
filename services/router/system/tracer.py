"""Publish message trace events."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from services.router.connections.metadata import decode_metadata
from services.router.system.client import SystemClient
from services.router.system.trace_event import AccountHop, Hop, TracedMessage, encode_trace_event
from services.shared.accounts.registry import AccountNumbers
from services.shared.engine.events import EgressStep, MessageTraced, ServiceImportStep, StreamExportStep, TraceStep
from services.shared.engine.forwarding import ForwardingEngine

GZIP_HEADER = b"NATS/1.0\r\nContent-Encoding: gzip\r\n\r\n"


class Tracer:
    """Converts the engine's trace records into events for the `Nats-Trace-Dest` subject."""

    __slots__ = ("_engine", "_numbers", "_server", "_system_client")

    def __init__(
        self,
        *,
        engine: ForwardingEngine,
        system_client: SystemClient,
        numbers: AccountNumbers,
        server: Callable[[], dict[str, Any]],
    ) -> None:
        """`server` returns the `server` object for each event."""
        self._engine = engine
        self._system_client = system_client
        self._numbers = numbers
        self._server = server

    def report(self, event: MessageTraced, *, now_ns: int) -> None:
        """Publish the trace of one message. `now_ns` is wall-clock time."""
        message = TracedMessage(
            account=self._numbers.name(event.account),
            subject=_decode(event.subjects.published),
            mapped=_decode(event.subjects.mapped),
            header=event.headers,
            size_bytes=event.size_bytes,
            publisher=Hop(cid=event.cid, name=self._name(event.cid)),
            steps=[self._decode_step(step) for step in event.steps],
            omitted_steps=event.omitted_steps,
        )
        body = encode_trace_event(message, server=self._server(), now_ns=now_ns)
        headers = b""
        if event.gzip:
            # Lazy import: rarely used.
            import gzip

            headers, body = GZIP_HEADER, gzip.compress(body)
        self._system_client.publish(
            account=event.account, subject=event.subjects.destination, headers=headers, body=body
        )

    def _decode_step(self, step: TraceStep) -> Hop | AccountHop:
        account = "" if step.account is None else self._numbers.name(step.account)
        match step:
            case EgressStep(cid=cid, subject=subject, queue=queue):
                return Hop(
                    cid=cid, name=self._name(cid), account=account, subject=_decode(subject), queue=_decode(queue)
                )
            case StreamExportStep():
                return AccountHop(kind="se", account=account, before="", after=_decode(step.to_subject))
            case ServiceImportStep():
                return AccountHop(
                    kind="si", account=account, before=_decode(step.from_subject), after=_decode(step.to_subject)
                )

    def _name(self, cid: int) -> str:
        views = self._engine.views.connections([cid])
        if not views or not views[0].metadata:
            return ""
        return decode_metadata(views[0].metadata).name


def _decode(subject: bytes) -> str:
    return subject.decode(errors="replace")
