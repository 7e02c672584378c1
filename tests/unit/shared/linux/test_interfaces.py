"""Listing of network interface addresses."""

from natsfleet.shared.linux.interfaces import local_hosts


def test_loopback_is_first() -> None:
    assert local_hosts()[0] == "127.0.0.1"
