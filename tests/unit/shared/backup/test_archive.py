"""Encoding and decoding of archive entries."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.backup.archive import END, encode_entry, read_entry


@given(name=st.text(max_size=200), payload=st.binary(max_size=300), seq=st.integers(0, (1 << 64) - 1))
def test_entry_round_trip(name: str, payload: bytes, seq: int) -> None:
    encoded = encode_entry(name, payload, seq=seq)
    decoded = read_entry(encoded + END)
    assert decoded is not None
    assert (decoded.name, decoded.payload, decoded.seq, decoded.size) == (name, payload, seq, len(encoded))
    assert read_entry(encoded[:-1]) is None


def test_end_marker_is_empty_entry() -> None:
    end = read_entry(END)
    assert end is not None
    assert (end.name, end.seq, end.payload, end.size) == ("", 0, b"", len(END))
