"""Verification of plaintext and bcrypt secrets."""

from __future__ import annotations

import bcrypt
import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.identity.passwords import is_bcrypt, matches_bcrypt, matches_plain

HASH = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()


@pytest.mark.parametrize("mark", ["2a", "2b", "2x", "2y"])
def test_all_bcrypt_prefixes_are_supported(mark: str) -> None:
    stored = f"${mark}${HASH[4:]}"
    assert is_bcrypt(stored)
    assert matches_bcrypt(stored=stored, provided="secret")
    assert not matches_bcrypt(stored=stored, provided="Secret")
    assert not matches_bcrypt(stored=stored, provided=stored)


@pytest.mark.parametrize(
    "stored", ["", "secret", "$2a$", "$2c$04$abc", "2a$04$abc", "$2a$4$abc", "$2a$0x$abc", "$2a$04"]
)
def test_other_secrets_are_plaintext(stored: str) -> None:
    assert not is_bcrypt(stored)


def test_malformed_hash_never_matches() -> None:
    for stored in ("$2a$04$", "$2a$99$" + HASH[7:], HASH[:-1], HASH + "x", "$2a$04$" + "*" * 53):
        assert is_bcrypt(stored)
        assert not matches_bcrypt(stored=stored, provided="secret")


def test_bcrypt_uses_first_72_bytes() -> None:
    stored = bcrypt.hashpw(b"a" * 72, bcrypt.gensalt(4)).decode()
    assert matches_bcrypt(stored=stored, provided="a" * 80)
    assert not matches_bcrypt(stored=stored, provided="a" * 71)


@given(st.text(), st.text())
def test_plaintext_comparison(stored: str, other: str) -> None:
    assert matches_plain(stored=stored, provided=stored)
    assert matches_plain(stored=stored, provided=other) == (stored == other)
