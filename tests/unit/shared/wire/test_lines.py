"""The constructors of headers and protocol lines."""

import pytest

from natsfleet.shared.wire.lines import LineError, encode_headers, encode_operation, escape


def test_lines_and_headers_are_encoded():
    assert encode_operation("SUB", "a.\udcff", "", 1) == b"SUB a.\xff 1\r\n"
    assert encode_headers({"A": "b c", "N": 0}, status="404 None") == b"NATS/1.0 404 None\r\nA: b c\r\nN: 0\r\n\r\n"


@pytest.mark.parametrize("mark", ["\r", "\n", "\0"])
def test_line_breaks_and_zero_bytes_are_refused_unless_escaped(mark):
    text = f"a{mark}b"
    for fields, status in (({"A": text}, ""), ({text: "b"}, ""), ({}, text)):
        with pytest.raises(LineError):
            encode_headers(fields, status=status)
    with pytest.raises(LineError):
        encode_operation("SUB", text, 1)
    assert encode_headers({"A": escape(text)}) == b"NATS/1.0\r\nA: a%%%02Xb\r\n\r\n" % ord(mark)


@pytest.mark.parametrize("text", ["a b", "a\tb"])
def test_an_argument_cannot_become_two(text):
    with pytest.raises(LineError):
        encode_operation("SUB", text, 1)
