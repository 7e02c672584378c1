"""No request is lost in a leader change, whichever node sees the change first."""

from __future__ import annotations

from services.jetstream_node.api.request_handoff import (
    ENTRIES_MAX,
    REQUEST_BYTES_MAX,
    RETENTION_NS,
    RequestHandoff,
    RequestKey,
    decode_handoff,
    encode_handoff,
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
