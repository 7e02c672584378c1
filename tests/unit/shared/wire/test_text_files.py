"""Decoding of text files in the encodings that editors use."""

import pytest

from natsfleet.shared.wire.text_files import TextEncodingError, decode_text, decode_trimmed_lines

TEXT = "name: café \r\nport: 1\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_a_byte_order_mark_selects_the_encoding_and_is_removed(encoding: str) -> None:
    assert decode_text(f"\ufeff{TEXT}".encode(encoding)) == TEXT


@pytest.mark.parametrize("text", [TEXT, "", "a"])
def test_utf8_needs_no_mark(text: str) -> None:
    assert decode_text(text.encode()) == text


@pytest.mark.parametrize(
    ("raw", "cause"),
    [
        (TEXT.encode("utf-16-le"), "UTF-16 without a byte order mark"),
        (TEXT.encode("utf-16-be"), "UTF-16 without a byte order mark"),
        (TEXT.encode("utf-16")[:-1], "invalid UTF-16"),
        (f"\n{TEXT}".encode("latin-1"), "byte 0xe9 on line 2 is not UTF-8"),
    ],
)
def test_other_content_is_rejected_with_the_cause(raw: bytes, cause: str) -> None:
    with pytest.raises(TextEncodingError, match=cause):
        decode_text(raw)


def test_invalid_bytes_can_be_kept() -> None:
    assert decode_text(b"# caf\xe9", keep_invalid_bytes=True).encode("utf-8", "surrogateescape") == b"# caf\xe9"


def test_lines_are_trimmed() -> None:
    assert decode_trimmed_lines("  a \r\nb\t\rc".encode("utf-16")) == "a\nb\nc\n"
