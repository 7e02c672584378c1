"""Incremental message parsing on the resolver's link."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.resolver.parser import MessageParser
from natsfleet.shared.wire.client_protocol import Message

HEADERS, NO_RESPONDERS = b"NATS/1.0\r\n\r\n", b"NATS/1.0 503\r\n\r\n"
SENT = [
    (b"MSG a 1 2\r\nhi\r\n", Message("a", "", headers=b"", payload=b"hi")),
    (b"MSG a 12 r.1 0\r\n\r\n", Message("a", "r.1", headers=b"", payload=b"")),
    (b"MSG a\x0bb 1 r\x0c1 0\r\n\r\n", Message("a\x0bb", "r\x0c1", headers=b"", payload=b"")),
    (b"MSG a\xff 1 r\xff 0\r\n\r\n", Message("a\ufffd", "r\udcff", headers=b"", payload=b"")),
    (b"PING\r\n", None),
    (b"HMSG b 3 r 12 14\r\n" + HEADERS + b"\r\n\r\n", Message("b", "r", headers=HEADERS, payload=b"\r\n")),
    (b"HMSG i 4 16 16\r\n" + NO_RESPONDERS + b"\r\n", Message("i", "", headers=NO_RESPONDERS, payload=b"")),
    (b"PONG\r\n", None),
]


@given(st.lists(st.integers(1, 40), max_size=8))
def test_fragmented_input_gives_same_messages(sizes: list[int]) -> None:
    parser, messages = MessageParser(), []
    wire = b"".join(wire for wire, _ in SENT)
    for size in [*sizes, len(wire)]:
        messages += parser.feed(wire[:size])
        wire = wire[size:]
    assert messages == [message for _, message in SENT if message is not None]
    assert parser.pongs == 1


def test_oversized_line_is_rejected() -> None:
    parser = MessageParser()
    with pytest.raises(ValueError, match="control line exceeds"):
        for _ in range(100):
            parser.feed(b"x" * (1 << 20))
