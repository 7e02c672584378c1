"""No request is lost in a leader change, whichever node sees the change first."""

from __future__ import annotations

import pytest

from services.jetstream_node.api.serving.request_handoff import (
    ENTRIES_MAX,
    REQUEST_BYTES_MAX,
    RETENTION_NS,
    RequestHandoff,
    RequestKey,
    StepDownReceipts,
    decode_handoff,
    decode_receipt,
    encode_handoff,
    encode_receipt,
)
from services.jetstream_node.cluster.leaders import Transferee

KEY = RequestKey("A", "$JS.API.STREAM.NAMES", "_INBOX.1")


def test_request_deferred_by_both_is_resumed_once() -> None:
    handoff: RequestHandoff[str] = RequestHandoff()
    assert handoff.defer(KEY, "request", 1) == 0
    assert handoff.on_notice(KEY, 5, 2) == "request"
    assert handoff.on_notice(KEY, 5, 3) is None


def test_notice_may_precede_request() -> None:
    handoff: RequestHandoff[str] = RequestHandoff()
    assert handoff.on_notice(KEY, 5, 1) is None
    assert handoff.defer(KEY, "request", 2) == 5
    assert handoff.defer(KEY, "request", 3) == 0


@pytest.mark.parametrize("terms", [(4, 5), (5, 4)])
def test_notice_of_the_latest_former_leader_counts(terms: tuple[int, int]) -> None:
    handoff: RequestHandoff[str] = RequestHandoff()
    for term in terms:
        handoff.on_notice(KEY, term, 1)
    assert handoff.defer(KEY, "request", 2) == 5


def test_expired_request_is_not_resumed() -> None:
    handoff: RequestHandoff[str] = RequestHandoff()
    handoff.defer(KEY, "request", 1)
    assert handoff.on_notice(KEY, 5, 1 + RETENTION_NS) is None
    assert handoff.defer(KEY, "request", 1 + 2 * RETENTION_NS) == 0


def test_retention_is_bounded() -> None:
    handoff: RequestHandoff[str] = RequestHandoff()
    handoff.defer(KEY, "large", 1, size_bytes=REQUEST_BYTES_MAX + 1)
    assert handoff.on_notice(KEY, 5, 1) is None
    keys = [RequestKey("A", "$JS.API.STREAM.NAMES", f"_INBOX.{number}") for number in range(2, ENTRIES_MAX + 3)]
    for key in keys:
        handoff.defer(key, "request", 1)
    assert handoff.on_notice(keys[0], 5, 1) is None
    assert handoff.on_notice(keys[1], 5, 1) == "request"


def test_notice_encoding() -> None:
    assert decode_handoff(encode_handoff(Transferee(3, 5), KEY)) == (Transferee(3, 5), KEY)
    for other in (b"", b"{}", b'[1,2,"A"]', b"\xff"):
        assert decode_handoff(other) is None


STEP_DOWN = RequestKey("A", "$JS.API.STREAM.LEADER.STEPDOWN.S", "inbox")


def test_receipt_cancels_one_late_step_down():
    receipts = StepDownReceipts()
    receipts.on_receipt(STEP_DOWN, 1)
    assert [receipts.take(STEP_DOWN, 2), receipts.take(STEP_DOWN, 3)] == [True, False]


def test_reply_subject_can_be_reused_for_the_next_step_down():
    for order in (("on_receipt", "on_deferred"), ("on_deferred", "on_receipt")):
        receipts = StepDownReceipts()
        for method in order:
            getattr(receipts, method)(STEP_DOWN, 1)
        assert not receipts.take(STEP_DOWN, 2)


def test_receipt_is_for_other_nodes_and_is_no_handoff_notice():
    data = encode_receipt(7, STEP_DOWN)
    assert (decode_receipt(data, local_id=8), decode_receipt(data, local_id=7)) == (STEP_DOWN, None)
    assert decode_handoff(data) is None
