"""Sealed messages. The auth callout tests exchange them with nats-server."""

from __future__ import annotations

import pytest

from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.identity.nkeys import KeyKind, PublicKey, encode_public
from natsfleet.shared.identity.sealing import NONCE_BYTES, Sealer
from tests.kit.auth_callout import CurveKey

OWN, PEER = CurveKey(), CurveKey()
SEALER = Sealer(seed=OWN.seed, peer=PEER.public)


def test_peer_opens_a_sealed_message() -> None:
    assert PEER.open(SEALER.seal(b"hello", nonce=bytes(NONCE_BYTES)), peer=OWN.public) == b"hello"


def test_every_changed_or_truncated_message_is_rejected() -> None:
    sealed = PEER.seal(b"hello", peer=OWN.public)
    assert SEALER.open(sealed) == b"hello"
    for at in range(len(sealed)):
        for damaged in (sealed[:at], sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :]):
            with pytest.raises(NkeyError):
                SEALER.open(damaged)


def test_low_order_key_is_rejected() -> None:
    with pytest.raises(NkeyError, match="low-order"):
        Sealer(seed=OWN.seed, peer=encode_public(PublicKey(kind=KeyKind.CURVE, raw=bytes(32))))
