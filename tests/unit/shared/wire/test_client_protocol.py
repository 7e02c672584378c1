"""Encoding and parsing of the client protocol's messages."""

import pytest

from natsfleet.shared.wire.client_protocol import Message, encode_publish, parse_message_line, split_line

HEADERS = b"NATS/1.0\r\nA: b\r\n\r\n"


@pytest.mark.parametrize(
    ("line", "following", "expected"),
    [
        (b"MSG a 7 2\r\n", b"hi\r\n", Message("a", "", b"", b"hi")),
        (b"MSG  a 7 r.1  0\r\n", b"\r\n", Message("a", "r.1", b"", b"")),
        (b"HMSG a 7 18 18\r\n", HEADERS + b"\r\n", Message("a", "", HEADERS, b"")),
        (b"HMSG a 7 r 18 20\r\n", HEADERS + b"\r\n\r\n", Message("a", "r", HEADERS, b"\r\n")),
        (b"MSG a\x0b\xff 7 r\xfe 0\r\n", b"\r\n", Message("a\x0b\udcff", "r\udcfe", b"", b"")),
    ],
)
def test_message_keeps_every_byte(line, following, expected):
    operation, *arguments = split_line(line)
    parsed = parse_message_line(operation, arguments)
    assert (parsed.sid, parsed.following_bytes) == (b"7", len(following))
    assert parsed.to_message(following) == expected


@pytest.mark.parametrize("line", [b"MSG a 1", b"MSG a 1 r s 2", b"MSG a 1 x", b"MSG a 1 -1", b"HMSG a 1 3 2"])
def test_malformed_line_is_refused(line):
    operation, *arguments = split_line(line)
    with pytest.raises(ValueError):
        parse_message_line(operation, arguments)


@pytest.mark.parametrize(
    ("headers", "status"), [(b"", ""), (HEADERS, ""), (b"NATS/1.0 404 No Messages\r\n\r\n", "404 No Messages")]
)
def test_status_is_the_rest_of_the_first_header_line(headers, status):
    assert Message("a", "", headers, b"").status == status


def test_publish_has_headers_only_if_they_are_given():
    assert encode_publish("a", b"hi") == b"PUB a 2\r\nhi\r\n"
    assert encode_publish("a\udcff", b"", reply="r") == b"PUB a\xff r 0\r\n\r\n"
    assert encode_publish("a", b"hi", reply="r", headers=HEADERS) == b"HPUB a r 18 20\r\n" + HEADERS + b"hi\r\n"
