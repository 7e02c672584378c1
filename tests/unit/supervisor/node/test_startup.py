"""Opening the listeners before the roles start."""

import os
import socket

import pytest

from natsfleet.shared.net.listeners import ListenOptions
from natsfleet.supervisor.node.plan import ListenerSpec
from natsfleet.supervisor.node.startup import _open_listener


@pytest.mark.parametrize("reuse_port", [False, True])
def test_deferred_port_never_listens_before_the_router_does(monkeypatch, reuse_port):
    backlogs = []
    monkeypatch.setattr(socket.socket, "listen", lambda _, backlog: backlogs.append(backlog), raising=False)
    options = ListenOptions(reuse_port=reuse_port, deferred=True)
    opened = _open_listener(
        ListenerSpec(name="client", host="127.0.0.1", port=-1, scheme="nats", listen_options=options)
    )
    os.close(opened.fd)
    assert opened.port > 0
    assert backlogs == []
