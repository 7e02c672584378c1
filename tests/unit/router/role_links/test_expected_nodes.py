"""The expected JetStream cluster size, derived from the routes."""

from natsfleet.router.role_links.jetstream_link import expected_nodes

URLS = ["nats://a:1", "nats://b:1", "nats://c:1", "nats://b.alias:1"]
REACHED = {"nats://a:1": "", "nats://b:1": "B", "nats://b.alias:1": "B"}


def test_every_unreached_url_counts():
    assert expected_nodes(URLS, {}, jetstream={}) == 5


def test_own_url_and_aliases_count_once():
    assert expected_nodes(URLS, REACHED, jetstream={"B": True}) == 3


def test_servers_without_jetstream_do_not_count():
    assert expected_nodes(URLS, REACHED, jetstream={"B": False}) == 2


def test_a_node_never_expects_only_itself():
    assert expected_nodes([], {}, jetstream={}) == 2
