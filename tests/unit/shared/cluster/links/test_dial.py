"""Name lookup and the choice among a name's addresses."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest
import trio

from natsfleet.shared.cluster.links import dial as module
from natsfleet.shared.cluster.links.dial import LinkError, dial
from tests.kit.ports import free_ports

IPS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]


async def name_peer(link):
    return link.ip


@pytest.mark.parametrize("host", ["a..invalid", "a" * 64 + ".invalid", "\ufffd.invalid", "é..invalid"])
async def test_host_name_that_cannot_be_encoded(host: str) -> None:
    assert await dial(host, 4222, name_peer, is_final=bool) == f"lookup {host}: invalid host name"


@pytest.mark.parametrize("port", [-1, 65_536, 1 << 64])
async def test_port_out_of_range(port: int) -> None:
    assert await dial("127.0.0.1", port, name_peer, is_final=bool) == f"dial tcp 127.0.0.1:{port}: invalid port"


@pytest.fixture
def port(monkeypatch):
    """A port on a name with three addresses, of which the first does not answer."""

    async def resolve(host):
        return list(IPS)

    monkeypatch.setattr(module, "resolve", resolve)
    (port,) = free_ports(1)
    with ExitStack() as stack:
        for ip in IPS:
            stack.enter_context(socket.create_server((ip, port), backlog=0 if ip == IPS[0] else 8))
        stack.enter_context(socket.create_connection((IPS[0], port)))
        yield port


async def test_silent_address_does_not_hold_up_the_others(port):
    with trio.fail_after(30):
        assert await dial("name", port, name_peer, is_final=bool, timeout_s=3600) in IPS[1:]


async def test_each_address_gets_its_turn_and_the_handshake_error_is_kept(port):
    tried = []

    async def refuse(link):
        tried.append(link.ip)
        raise LinkError("wrong password")

    assert await dial("name", port, refuse, is_final=bool, timeout_s=1) == "wrong password"
    assert sorted(tried) == IPS[1:]
