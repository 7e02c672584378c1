"""A time limit counts the peer's delays and not ours."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from typing import NamedTuple

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from natsfleet.shared.linux.sockets import input_age_s
from natsfleet.shared.net import handshake_socket
from natsfleet.shared.net.handshake_socket import EXCUSED_WAITS_MAX, HandshakeSocket
from tests.kit.eventually import eventually


class Pair(NamedTuple):
    stream: HandshakeSocket
    peer: socket.socket


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        yield Pair(HandshakeSocket(ours), theirs)


@pytest.mark.parametrize(("input_age", "left_s"), [(5.0, 1.5), (0.0, 0.0)], ids=["we were slow", "the peer was slow"])
async def test_input_that_lay_in_the_kernel_is_not_counted(
    pair: Pair, mock_clock: MockClock, monkeypatch: pytest.MonkeyPatch, input_age: float, left_s: float
) -> None:
    monkeypatch.setattr(handshake_socket, "input_age_s", lambda connection: input_age)

    async def send_during_a_stall() -> None:
        await wait_all_tasks_blocked()
        pair.peer.send(b"x")
        mock_clock.jump(5.5)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_during_a_stall)
        with pair.stream.time_limit(2) as limit:
            assert await pair.stream.recv(1) == b"x"
    assert (limit.scope.cancelled_caught, limit.left_s) == (False, left_s)


async def test_waits_for_a_slow_peer_add_up(pair: Pair, mock_clock: MockClock) -> None:
    received = b""

    async def read() -> None:
        nonlocal received
        with pair.stream.time_limit(2):
            while True:
                received += await pair.stream.recv(1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        for _ in range(4):
            await wait_all_tasks_blocked()
            mock_clock.jump(0.75)
            await wait_all_tasks_blocked()
            pair.peer.send(b"x")
        nursery.cancel_scope.cancel()
    assert received == b"xx"


async def test_peer_that_keeps_us_busy_times_out(pair: Pair, mock_clock: MockClock) -> None:
    pair.peer.send(bytes(100))
    with pair.stream.time_limit(2) as limit:
        for _ in range(EXCUSED_WAITS_MAX + 3):
            await pair.stream.recv(1)
            mock_clock.jump(1)
    assert limit.scope.cancelled_caught


async def test_peer_that_does_not_read_times_out(pair: Pair, autojump_clock: MockClock) -> None:
    with trio.fail_after(10), pair.stream.time_limit(2):
        while True:
            await pair.stream.send(bytes(1 << 16))
    assert trio.current_time() == 2


async def test_kernel_reports_the_time_in_the_backlog() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()),
        socket.create_connection(listener.getsockname()),
        listener.accept()[0] as first,
    ):
        await eventually(lambda: input_age_s(first) >= 0.05)
        with listener.accept()[0] as second:
            assert input_age_s(second) > 0
