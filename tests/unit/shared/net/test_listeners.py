"""Address families and error messages of listening sockets."""

import ipaddress
import os
import socket
import threading

import pytest

from natsfleet.shared.net.listeners import Listener, ListenError, join_host_port, open_listener


def listen_on(host: str, port: int = -1) -> Listener:
    return open_listener(name="nats", host=host, port=port)


def connects(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), timeout=5).close()
    except ConnectionRefusedError:
        return False
    return True


@pytest.mark.parametrize("host", ["0.0.0.0", "::", ""])
def test_wildcard_is_dual_stack(host: str) -> None:
    listener = listen_on(host)
    assert connects("127.0.0.1", listener.port)
    assert connects("::1", listener.port)
    os.close(listener.fd)


@pytest.mark.parametrize(("host", "other"), [("127.0.0.1", "::1"), ("::1", "127.0.0.1"), ("localhost", "::1")])
def test_specific_address_binds_one_family(host: str, other: str) -> None:
    listener = listen_on(host)
    # Another test's server may have the same port on the other address, so a connection to that address proves nothing.
    with socket.socket(fileno=listener.fd) as listening:
        assert not os.get_blocking(listener.fd)
        assert listening.getsockname()[0] == listener.bound_host != other
        assert ipaddress.ip_address(listener.bound_host).is_loopback
        assert connects(listener.bound_host, listener.port)


def test_port_in_use_error() -> None:
    listener = listen_on("127.0.0.1")
    with pytest.raises(ListenError) as raised:
        listen_on("0.0.0.0", listener.port)
    assert str(raised.value) == f"listen tcp 0.0.0.0:{listener.port}: bind: address already in use"
    os.close(listener.fd)


def test_bind_retries_until_port_is_free() -> None:
    """The roles of a killed node hold its ports briefly."""
    before = listen_on("127.0.0.1")
    closing = threading.Timer(0.05, os.close, [before.fd])
    closing.start()
    after = listen_on("127.0.0.1", before.port)
    closing.join()
    assert connects("127.0.0.1", after.port)
    os.close(after.fd)


def test_nonlocal_address_and_unknown_host_fail() -> None:
    with pytest.raises(ListenError, match=r"^listen tcp 192\.0\.2\.77:0: bind: cannot assign requested address$"):
        listen_on("192.0.2.77")
    with pytest.raises(ListenError, match=r"no such host$"):
        listen_on("nohost.invalid")


def test_join_host_port_brackets_ipv6() -> None:
    assert join_host_port("::1", 1) == "[::1]:1"
    assert join_host_port("h", 1) == "h:1"
