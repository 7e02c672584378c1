"""Whether a leafnode keeps its MQTT sessions at a hub."""

import pytest

from natsfleet.router.leafnodes.session_place import SessionPlace

BARE = {"domain": "", "account_domains": {}, "own_domain": "", "has_jetstream": False, "may_extend": False}
OWN = {"own_domain": "edge", "has_jetstream": True}


@pytest.mark.parametrize(
    ("settings", "is_at_hub"),
    [
        ({}, True),
        ({"domain": "hub"}, True),
        ({"domain": "other"}, False),
        ({"domain": "other", "account_domains": {"APP": "hub"}}, True),
        (OWN, False),
        (OWN | {"domain": "edge"}, False),
        (OWN | {"domain": "hub"}, True),
        (OWN | {"account_domains": {"OTHER": "hub"}}, False),
        (OWN | {"own_domain": "hub"}, False),
        (OWN | {"own_domain": "hub", "may_extend": True}, True),
    ],
)
def test_sessions_are_at_the_hub_that_serves_their_domain(settings, is_at_hub):
    assert SessionPlace(**BARE | settings).are_at_hub("APP", hub_domain="hub") == is_at_hub
