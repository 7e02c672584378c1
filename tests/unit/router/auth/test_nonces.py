"""Nonce encoding."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.router.connections.info import NONCE_ENTROPY_BYTES, encode_nonce


@given(st.binary(min_size=NONCE_ENTROPY_BYTES, max_size=NONCE_ENTROPY_BYTES))
def test_nonce_is_15_json_safe_characters(entropy: bytes) -> None:
    nonce = encode_nonce(entropy)
    assert len(nonce) == 15
    assert nonce.replace(b"-", b"").replace(b"_", b"").isalnum()


def test_wrong_entropy_length_is_rejected() -> None:
    with pytest.raises(ValueError, match="11 bytes, found 10"):
        encode_nonce(bytes(10))
