"""Describes findings together with the part of the history that bears on them."""

from __future__ import annotations

from tests.faults.history.checker import Finding
from tests.faults.history.records import History, Publish, Request

CONTEXT_S = 15.0
"""A description starts this long before the first affected message was sent."""
EXAMPLES = 3


def describe(finding: Finding, history: History) -> str:
    """List the faults, the stream's API requests and reads, and the first and last affected messages."""
    read, messages = finding.read, finding.messages
    start, end = messages[0].sent_at - CONTEXT_S, read.ended_at
    examples = {message.number for message in (*messages[:EXAMPLES], *messages[-EXAMPLES:])}
    events = [
        *(
            (request.sent_at, _describe_request(request))
            for request in history.requests
            if request.stream == read.stream and start < request.sent_at < end
            if request.number in examples or not isinstance(request.operation, Publish)
        ),
        *(
            (fault.began_at, f"FAULT {fault.kind.value} of {fault.node} until {fault.ended_at:.3f}")
            for fault in history.faults
            if start < fault.ended_at and fault.began_at < end
        ),
        *(
            (vacancy.began_at, f"no leader until at least {vacancy.ended_at:.3f}")
            for vacancy in history.vacancies
            if vacancy.stream == read.stream and start < vacancy.began_at < end
        ),
        *(
            (each.began_at, f"a read returns {len(each.messages)} messages")
            for each in history.reads
            if each.stream == read.stream and start < each.began_at < end
        ),
    ]
    heading = f"{read.stream.name}: {len(messages)} acknowledged message(s) {finding.anomaly.value}"
    return "\n".join([heading, *(f"{time:10.3f}  {text}" for time, text in sorted(events))])


def _describe_request(request: Request) -> str:
    if request.has_succeeded:
        outcome = f"succeeded at {request.succeeded_at:.3f}" + (f" with sequence {request.seq}" if request.seq else "")
    else:
        outcome = request.error or "no answer"
    connection = request.connection
    return f"#{request.number} on connection {connection.number} to {connection.node}: {request.operation}: {outcome}"
