"""Parsing of the leafnode protocol's INFO and CONNECT."""

from __future__ import annotations

import pytest

from natsfleet.router.leafnodes.protocol import parse_hub_info, parse_leaf_connect


@pytest.mark.parametrize(("surrogate", "replaced"), [(rb"\ud800", "\ufffd"), (b"\xed\xa0\x80", "\ufffd" * 3)])
def test_lone_surrogates_are_replaced(surrogate: bytes, replaced: str) -> None:
    text = b'{"name":"a?b","cluster":"?","deny_pub":["?"],"import":{"allow":["?"]}}'.replace(b"?", surrogate)
    connect, info = parse_leaf_connect(text), parse_hub_info(text)
    assert (connect.name, connect.deny_publish, info.cluster) == (f"a{replaced}b", (replaced,), replaced)
    assert info.permissions is not None and info.permissions.subscribe is not None
    assert info.permissions.subscribe.allow == (replaced,)
