"""Transfer of a role's plan and sockets over the control channel."""

import os
import socket

import pytest
from msgspec.structs import replace

from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import ChannelClosedError, ControlChannel, Stop
from natsfleet.shared.process.plan_transfer import receive_plan, send_plan
from natsfleet.shared.process.role_plan import Identity, RolePlan

PLAN = RolePlan(
    role="router",
    options=Options(websocket=WebsocketOptions(port=1)),
    identity=Identity(server_id="N", server_name="n", xkey="X", seed="s"),
    sockets={},
    node_pid=1,
    started_ns=2,
)


def ends() -> tuple[ControlChannel, int]:
    near, far = socket.socketpair()
    return ControlChannel(near.detach()), far.detach()


def test_plan_with_sockets() -> None:
    near, far = ends()
    with socket.create_server(("127.0.0.1", 0)) as nats, socket.create_server(("127.0.0.1", 0)) as websocket:
        send_plan(near, replace(PLAN, sockets={"nats": nats.fileno(), "websocket": websocket.fileno()}))
        near.send(Stop(grace_ns=1))
        plan = receive_plan(far)
        expected = {"nats": nats.getsockname(), "websocket": websocket.getsockname()}
        assert {name: socket.socket(fileno=fd).getsockname() for name, fd in plan.sockets.items()} == expected
        assert not set(plan.sockets.values()) & {nats.fileno(), websocket.fileno()}
    assert plan == replace(PLAN, sockets=plan.sockets, control=far)
    assert ControlChannel(far).receive() == [Stop(grace_ns=1)]


def test_plan_without_sockets() -> None:
    near, far = ends()
    send_plan(near, PLAN)
    assert receive_plan(far) == replace(PLAN, control=far)


def test_large_plan_is_buffered() -> None:
    near, far = ends()
    large = replace(PLAN, argv=("x" * 3_000_000,))
    send_plan(near, large)
    assert near.has_pending
    child = os.fork()
    if child == 0:
        os._exit(0 if receive_plan(far) == replace(large, control=far) else 1)
    os.close(far)
    while near.has_pending:
        near.flush()
    assert os.waitpid(child, 0)[1] == 0


def test_receive_fails_after_supervisor_exit() -> None:
    near, far = ends()
    near.close()
    with pytest.raises(ChannelClosedError):
        receive_plan(far)


def test_send_ignores_exited_role() -> None:
    near, far = ends()
    os.close(far)
    send_plan(near, PLAN)
