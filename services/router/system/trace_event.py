"""The JSON of message trace events (`Nats-Trace-Dest`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct, field
from msgspec.structs import astuple, replace

from natsfleet.shared.engine.events import (
    EgressStep,
    MessageTraced,
    ServiceImportStep,
    StreamExportStep,
    TraceIngress,
    TraceStep,
)
from natsfleet.shared.system.server_info import ServerBlock

KINDS: Final = {"client": 0, "route": 1, "gateway": 2, "server": 3, "leafnode": 4}
"""The `kind` of each type of connection."""


class _Step(Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="type"):
    ts: str = ""


class Ingress(_Step, frozen=True, kw_only=True, tag="in"):
    """The connection on which the message arrived."""

    kind: int
    cid: int
    name: str = ""
    acc: str
    subj: str
    error: str = ""


class SubjectMapping(_Step, frozen=True, kw_only=True, tag="sm"):
    """A mapping changed the subject."""

    to: str


class StreamExport(_Step, frozen=True, kw_only=True, tag="se"):
    """The message entered the importing account `acc`."""

    acc: str
    to: str


class ServiceImport(_Step, frozen=True, kw_only=True, tag="si"):
    """The message entered the exporting account `acc`."""

    acc: str
    source: str = field(name="from")
    to: str


class JetStream(_Step, frozen=True, kw_only=True, tag="js"):
    """A stream's verdict on the message."""

    stream: str
    subject: str = ""
    nointerest: bool = False
    error: str = ""


class Egress(_Step, frozen=True, kw_only=True, tag="eg"):
    """A subscription, or a server whose own event has `hop` as its `Nats-Trace-Hop`."""

    kind: int
    cid: int
    name: str = ""
    hop: str = ""
    acc: str = ""
    sub: str = ""
    queue: str = ""
    error: str = ""


Step: TypeAlias = Ingress | SubjectMapping | StreamExport | ServiceImport | JetStream | Egress


def incomplete(reason: str) -> Step:
    """Return a step that tells the reader of a trace that others are missing."""
    return Egress(kind=KINDS["client"], cid=0, error=reason)


def local_steps(event: MessageTraced, account_name: Callable[[int], str]) -> list[Step]:
    """Convert the steps that this router's engine recorded."""
    steps = [_convert(step, "" if step.account is None else account_name(step.account)) for step in event.steps]
    return [*steps, incomplete(f"{event.omitted} more steps")] if event.omitted else steps


def _convert(step: TraceStep, account: str) -> Step:
    match step:
        case EgressStep():
            kind, cid, name, error = astuple(step.conn)
            return Egress(
                kind=KINDS[kind],
                cid=cid,
                name=name,
                hop=_text(step.hop),
                acc=account,
                sub=_text(step.subject),
                queue=_text(step.queue),
                error=error,
            )
        case StreamExportStep():
            return StreamExport(acc=account, to=_text(step.to))
        case ServiceImportStep():
            return ServiceImport(acc=account, source=_text(step.source), to=_text(step.to))


def encode_trace_event(
    ingress: TraceIngress, steps: Sequence[Step], *, account: str, server: ServerBlock, arrived: str
) -> bytes:
    """Encode a node's event. Steps without a timestamp get `arrived`."""
    kind, cid, name, error = astuple(ingress.conn)
    events: list[Step] = [
        Ingress(kind=KINDS[kind], cid=cid, name=name, acc=account, subj=_text(ingress.subject), error=error)
    ]
    if ingress.mapped != ingress.subject:
        events.append(SubjectMapping(to=_text(ingress.mapped)))
    events += (replace(step, acc="") if isinstance(step, Egress) and step.acc == account else step for step in steps)
    hops = sum(isinstance(step, Egress) and bool(step.hop) for step in steps)
    return msgspec.json.encode(
        {
            "server": server,
            "request": {"header": parse_headers(ingress.header), "msgsize": ingress.bytes},
            **({"hops": hops} if hops else {}),
            "events": [replace(step, ts=step.ts or arrived) for step in events],
        }
    )


def parse_headers(block: bytes) -> dict[str, list[str]]:
    """Parse a header block into ordered value lists, skipping malformed lines."""
    values: dict[str, list[str]] = {}
    for line in block.split(b"\r\n")[1:]:
        name, colon, value = line.partition(b":")
        if colon and name:
            values.setdefault(_text(name), []).append(_text(value).strip())
    return values


def _text(data: bytes) -> str:
    return data.decode(errors="replace")
