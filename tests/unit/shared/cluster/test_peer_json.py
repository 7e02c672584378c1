"""Strings from routes and gateways can always be logged and re-encoded."""

import pytest

from natsfleet.shared.cluster.gateways.protocol import parse_gateway_info
from natsfleet.shared.cluster.routes.protocol import parse_info


@pytest.mark.parametrize("parse", [parse_info, parse_gateway_info])
@pytest.mark.parametrize(("surrogate", "replaced"), [(rb"\ud800", "\ufffd"), (b"\xed\xa0\x80", "\ufffd" * 3)])
def test_lone_surrogates_are_replaced(parse, surrogate, replaced):
    assert parse(b'{"server_id":"a%sb","gateway":"G"}' % surrogate).server_id == f"a{replaced}b"
