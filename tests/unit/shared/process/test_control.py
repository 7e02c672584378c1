"""Framing, ordering and backpressure of the control channel."""

import os
import socket
import threading
from contextlib import suppress
from functools import partial
from types import MappingProxyType

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import (
    LOG_PENDING_BYTES_MAX,
    ChannelClosedError,
    ControlChannel,
    LinesDropped,
    LogLine,
    Ready,
    Reload,
    Stop,
    ToRole,
    ToSupervisor,
)
from natsfleet.shared.process.control_task import SupervisorCommand, run_control
from natsfleet.shared.process.role_plan import Identity


def channels() -> tuple[ControlChannel, ControlChannel]:
    ours, theirs = socket.socketpair()
    return ControlChannel(ours.detach()), ControlChannel(theirs.detach())


def receive_all(channel: ControlChannel) -> list[ToRole | ToSupervisor]:
    received: list[ToRole | ToSupervisor] = []
    while batch := channel.receive():
        received += batch
    return received


def test_records_arrive_in_order() -> None:
    near, far = channels()
    reload = Reload(options=Options(server_metadata=MappingProxyType({"a": "b"})), loaded_at_ns=5)
    sent: list[ToRole | ToSupervisor] = [reload, Stop(grace_ns=1), Ready(ports={"nats": 1})]
    for record in sent:
        near.send(record)
    assert receive_all(far) == sent


async def test_stopping_role_sends_the_log_lines_that_did_not_fit_the_socket() -> None:
    role, supervisor = channels()
    lines = [LogLine(level="INF", text=str(number)) for number in range(2000)]
    reader = threading.Thread(target=lambda: read_until_closed(supervisor, received))
    received: list[ToRole | ToSupervisor] = []

    async def stop(command: SupervisorCommand) -> None:
        for line in lines:
            role.send_log(line.level, line.text)
        assert role.has_pending
        reader.start()
        scope.cancel()

    supervisor.send(Stop(grace_ns=1))
    with trio.CancelScope() as scope:
        await run_control(role, stop, options=Options())
    role.close()
    reader.join()
    assert received == lines


def read_until_closed(channel: ControlChannel, received: list[ToRole | ToSupervisor]) -> None:
    os.set_blocking(channel.fd, True)
    with suppress(ChannelClosedError):
        while True:
            received += channel.receive()


@given(st.lists(st.integers(min_value=1, max_value=400_000), max_size=6))
def test_large_records_are_buffered(sizes: list[int]) -> None:
    near, far = channels()
    received: list[ToRole | ToSupervisor] = []
    for size in sizes:
        near.send(LogLine(level="INF", text="x" * size))
        near.flush()
    while len(received) < len(sizes):
        received += far.receive()
        near.flush()
    assert [len(record.text) for record in received if isinstance(record, LogLine)] == sizes
    near.close()
    far.close()


def test_log_overflow_is_dropped_and_counted() -> None:
    near, far = channels()
    sent = 0
    while not near._dropped:
        near.send_log("INF", "x" * 10_000)
        sent += 1
    assert sent * 10_000 < LOG_PENDING_BYTES_MAX * 3
    near.send_log("INF", "dropped too")
    near.send(Ready())  # Never dropped.
    received: list[ToRole | ToSupervisor] = []
    while near.has_pending:
        received += far.receive()
        near.flush()
    received += receive_all(far)
    assert received[-2:] == [Ready(), LinesDropped(count=2)]


def test_closed_peer_fails_receive_but_not_send() -> None:
    near, far = channels()
    far.close()
    near.send(Ready())
    with pytest.raises(ChannelClosedError):
        receive_all(near)


def test_oversized_frame_closes_channel() -> None:
    near, far = channels()
    os.write(near.fd, b"\xff\xff\xff\xff")
    with pytest.raises(ChannelClosedError):
        far.receive()


def test_identity_repr_omits_seeds() -> None:
    assert "secret" not in repr(Identity(server_id="N", server_name="n", xkey="X", seed="secret", xkey_seed="secret"))


async def test_commands_are_dispatched_until_eof() -> None:
    near, far = channels()
    commands: list[SupervisorCommand] = []

    async def on_command(command: SupervisorCommand) -> None:
        commands.append(command)

    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(run_control, far, on_command, options=Options()))
            near.send(Stop(grace_ns=1))
            await trio.testing.wait_all_tasks_blocked()
            near.close()
    assert commands == [Stop(grace_ns=1)]


async def test_pending_lines_are_flushed_when_writable() -> None:
    near, far = channels()

    async def ignore(command: SupervisorCommand) -> None:
        raise AssertionError(command)

    received: list[ToRole | ToSupervisor] = []
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(run_control, far, ignore, options=Options()))
            for _ in range(50):
                far.send_log("INF", "x" * 10_000)
            assert far.has_pending
            while len(received) < 50:
                await trio.lowlevel.wait_readable(near.fd)
                received += near.receive()
            near.close()
