"""Tests for the ports file."""

from natsfleet.supervisor.status_files import build_listener_urls, encode_ports_file, ports_file_name


def test_wildcard_expands_to_all_addresses() -> None:
    result = build_listener_urls(scheme="nats", bound_host="::", port=1, local_hosts=["127.0.0.1", "::1"])
    assert result == ["nats://127.0.0.1:1", "nats://[::1]:1"]


def test_specific_address_is_not_expanded() -> None:
    assert build_listener_urls(scheme="ws", bound_host="::1", port=2, local_hosts=["127.0.0.1"]) == ["ws://[::1]:2"]


def test_ports_file_name_and_format() -> None:
    assert encode_ports_file({"nats": ["a"], "monitoring": ["b"]}) == '{"nats":["a"],"monitoring":["b"]}'
    assert ports_file_name(program="nats-server", pid=7) == "nats-server_7.ports"
