"""Certificates and key exchange groups on routes, gateways and leafnodes, also with nats-server."""

from __future__ import annotations

from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from tests.kit.clusters import PAIRS, pair_name
from tests.kit.pki import CA, LOOPBACK, issue
from tests.kit.servers import ServerKind
from tests.kit.tls_links import LINKS, assert_linked, linked_pair

Kinds = tuple[ServerKind, ServerKind]


@pytest.mark.parametrize("kinds", PAIRS[1:], ids=pair_name)
@pytest.mark.parametrize("link", LINKS)
async def test_one_self_signed_p521_certificate_for_all(kinds: Kinds, link: str, tmp_path: Path) -> None:
    own = issue("all", CA, LOOPBACK, key=ec.generate_private_key(ec.SECP521R1()))
    tls = own.tls_block(tmp_path, "verify: true")
    async with linked_pair(kinds, link, listening=tls, dialing=tls) as servers:
        await assert_linked(*servers)


@pytest.mark.parametrize("kinds", PAIRS[1:], ids=pair_name)
@pytest.mark.parametrize("curve", ["CurveP521", "X25519MLKEM768", "SecP256r1MLKEM768", "SecP384r1MLKEM1024"])
async def test_key_exchange_groups(kinds: Kinds, curve: str, tmp_path: Path) -> None:
    tls = issue("all", CA, LOOPBACK).tls_block(tmp_path, f"curve_preferences: [{curve}]")
    async with linked_pair(kinds, "leafnode", listening=tls, dialing=tls) as servers:
        await assert_linked(*servers)
