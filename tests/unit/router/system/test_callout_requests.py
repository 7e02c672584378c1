"""The limit on logins that wait for an auth callout service, in an in-process router."""

from __future__ import annotations

import os
import socket

import pytest
import trio

from natsfleet.router.server import Router
from natsfleet.router.startup import ENTROPY_BYTES, build_core
from natsfleet.shared.process.control import create_logger
from natsfleet.shared.process.node_identity import make_identity
from natsfleet.shared.process.role_plan import NATS_LISTENER, RolePlan
from tests.kit.auth_callout import SERVICE_LOGIN, VIOLATION, CalloutService, callout_config
from tests.kit.config_files import options
from tests.kit.raw_client import RawClient


async def test_pending_logins_are_limited(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("natsfleet.router.system.callout_requests.PENDING_MAX", 2)
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    port = listener.getsockname()[1]
    plan = RolePlan(
        role="router",
        options=options(callout_config()),
        identity=make_identity(server_name="test"),
        sockets={NATS_LISTENER: listener.fileno()},
        ports={NATS_LISTENER: port},
        node_pid=os.getpid(),
        started_ns=0,
    )
    core = build_core(plan, create_logger(plan, None), entropy=os.urandom(ENTROPY_BYTES))
    listener.detach()
    connections = [RawClient(await trio.open_tcp_stream("127.0.0.1", port)) for _ in range(5)]
    serving, first, second, surplus, later = connections
    try:
        async with trio.open_nursery() as nursery:
            await Router(plan, None, core, nursery).run()
            for connection in connections:
                await connection.read_initial_info()
            service = await CalloutService(await serving.connect(**SERVICE_LOGIN)).open()
            request = await service.start_login(first)
            await service.start_login(second)
            await surplus.send_connect()
            await surplus.expect_err_and_close(VIOLATION)
            assert 'Too many pending auth callout requests on account "AUTH"' in capfd.readouterr().err
            await service.reply(request, request.admit())
            await first.ping_pong()
            await service.admit(later)
            nursery.cancel_scope.cancel()
    finally:
        core.engine.stop()
        for connection in connections:
            await connection.aclose()
