"""Traces that do not get all their reports."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest

from natsfleet.router.system.tracer import NO_REPORT, PENDING_MAX, REPORT_TIMEOUT_NS, Tracer
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.engine.events import MessageTraced, TraceReported, TracingRole

REPORT = b'[{"type":"js","stream":"S"}]'


@pytest.fixture
def sent():
    return []


@pytest.fixture
def tracer(sent):
    def send(_, line):
        sent.append([step.get("stream") or step["error"] for step in json.loads(line.split(b" ", 3)[3])])

    return Tracer(send_to_role=send, system_client=Mock(), numbers=AccountNumbers(), server=dict)


def start(tracer, trace_id):
    tracer.handle(MessageTraced(trace_id, TracingRole(1, trace_id), 2, [], 0), now_ns=0)


def test_missing_report_is_named_after_the_timeout(tracer, sent):
    start(tracer, 1)
    tracer.handle(TraceReported(1, REPORT), now_ns=1)
    tracer.expire(now_ns=REPORT_TIMEOUT_NS - 1)
    assert not sent
    tracer.expire(now_ns=REPORT_TIMEOUT_NS)
    tracer.handle(TraceReported(1, REPORT), now_ns=REPORT_TIMEOUT_NS)
    assert sent == [["S", NO_REPORT]]
    assert not tracer.is_waiting


def test_waiting_traces_are_limited(tracer, sent):
    for trace_id in range(PENDING_MAX + 1):
        start(tracer, trace_id)
    assert sent == [[NO_REPORT]]
