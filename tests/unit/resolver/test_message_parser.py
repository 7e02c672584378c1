"""Incremental message parsing on the resolver's link."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.resolver.parser import Message, MessageParser

HEADERS, NO_RESPONDERS = b"NATS/1.0\r\n\r\n", b"NATS/1.0 503\r\n\r\n"
SENT = [
    (b"MSG a 1 2\r\nhi\r\n", Message(subject="a", reply="", body=b"hi")),
    (b"MSG a 12 r.1 0\r\n\r\n", Message(subject="a", reply="r.1", body=b"")),
    (b"MSG a\x0bb 1 r\x0c1 0\r\n\r\n", Message(subject="a\x0bb", reply="r\x0c1", body=b"")),
    (b"PING\r\n", None),
    (b"HMSG b 3 r 12 14\r\n" + HEADERS + b"\r\n\r\n", Message(subject="b", reply="r", headers=HEADERS, body=b"\r\n")),
    (b"HMSG i 4 16 16\r\n" + NO_RESPONDERS + b"\r\n", Message(subject="i", reply="", headers=NO_RESPONDERS, body=b"")),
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
