"""Tokens and hashes of digits and letters."""

from natsfleet.shared.wire.base62 import short_hash, to_base62


def test_short_hash_matches_nats_server() -> None:
    assert (short_hash("n2"), short_hash("$G")) == ("44jzkV9D", "szMpdrwD")


def test_every_byte_becomes_a_digit_or_a_letter() -> None:
    assert to_base62(bytes([0, 10, 36, 61, 62, 255])) == "0Aaz07"
