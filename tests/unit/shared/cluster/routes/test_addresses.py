"""The servers behind one route URL."""

from natsfleet.shared.cluster.routes.addresses import SELF, RouteAddresses


def test_name_of_a_cluster_leads_to_every_other_server():
    addresses, ips = RouteAddresses(), ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    assert addresses.on_resolved(ips) == ips
    addresses.on_reached(ips[0], SELF)
    assert (addresses.server_id, addresses.unreached) == (None, ips[1:])
    addresses.on_reached(ips[1], "B")
    assert (addresses.server_id, addresses.on_resolved(ips)) == ("B", ips[2:])
    addresses.on_lost(ips[1])
    assert addresses.on_resolved(ips) == ips[1:]


def test_server_need_not_listen_on_both_ip_versions():
    addresses = RouteAddresses()
    addresses.on_resolved(["::1", "127.0.0.1"])
    addresses.on_reached("127.0.0.1", SELF)
    assert (addresses.server_id, addresses.unreached) == (SELF, [])


def test_own_address_is_dialed_again_once_the_name_has_lost_and_regained_it():
    addresses = RouteAddresses()
    addresses.on_resolved(["10.0.0.1"])
    addresses.on_reached("10.0.0.1", SELF)
    addresses.on_resolved(["10.0.0.2"])
    assert addresses.on_resolved(["10.0.0.1"]) == ["10.0.0.1"]
