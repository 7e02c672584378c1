"""Strings from routes and gateways can always be logged and re-encoded."""

import pytest

from services.shared.cluster.gateways.protocol import parse_gateway_info
from services.shared.cluster.routes.protocol import parse_info


@pytest.mark.parametrize("parse", [parse_info, parse_gateway_info])
@pytest.mark.parametrize("surrogate", [rb"\ud800", b"\xed\xa0\x80"])
def test_lone_surrogates_are_replaced(parse, surrogate):
    assert parse(b'{"server_id":"a%sb","gateway":"G"}' % surrogate).server_id == "a\ufffdb"
