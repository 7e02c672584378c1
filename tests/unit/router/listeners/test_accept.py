"""Which connections a listener begins, and when."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from natsfleet.router.listeners import accept
from natsfleet.router.listeners.accept import STARTS_MAX, WARNING_INTERVAL_S, WaitingConnections, accept_loop
from natsfleet.shared.net import password_checks
from natsfleet.shared.net.turns import LATE_S


class Port:
    """A listener whose clients have names, and have spent a given time in its backlog."""

    def __init__(self, sockets: ExitStack) -> None:
        self._sockets = sockets
        self._listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.setblocking(False)
        self._names: dict[int, str] = {}
        self.ages: list[float] = []
        self.begun: list[str] = []
        self.log = Mock()
        self.waiting = WaitingConnections(self.log)

    def dial(self, name: str, *, age_s: float = 0) -> socket.socket:
        client = self._sockets.enter_context(socket.create_connection(self._listener.getsockname()))
        self._names[client.getsockname()[1]] = name
        self.ages.append(age_s)
        return client

    async def serve(self) -> None:
        await accept_loop(self._listener, self._begin, self.log, waiting=self.waiting)

    async def serve_backlog(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.serve)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    def _begin(self, connection: socket.socket, ip: str, port: int) -> None:
        self._sockets.enter_context(connection)
        self.begun.append(self._names[port])


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> Iterator[Port]:
    with ExitStack() as sockets:
        port = Port(sockets)
        monkeypatch.setattr(accept, "input_age_s", lambda connection: port.ages.pop(0))
        yield port


async def test_connections_that_can_still_finish_go_first(port: Port, mock_clock: MockClock) -> None:
    for name, age_s in (("latest", LATE_S + 0.5), ("late", LATE_S), ("first", LATE_S / 2), ("second", 0)):
        port.dial(name, age_s=age_s)
    await port.serve_backlog()
    assert port.begun == ["first", "second", "late", "latest"]


async def test_nothing_begins_for_a_client_that_has_given_up(port: Port, mock_clock: MockClock) -> None:
    for name, sent in (("silent", b""), ("TLS", b"\x16\x03\x01"), ("publisher", b"PROXY UNKNOWN\r\nPUB a 0\r\n\r\n")):
        with port.dial(name, age_s=LATE_S) as client:
            client.sendall(sent)
    port.dial("probe").close()
    await port.serve_backlog()
    assert port.begun == ["probe", "publisher"]


async def test_abandoned_connections_are_reported_in_total(port: Port, mock_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(port.serve)
        for _ in range(3):
            port.dial("gone", age_s=LATE_S).close()
            await wait_all_tasks_blocked()
        mock_clock.jump(WARNING_INTERVAL_S)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert [call.args[0].rpartition(" ")[2] for call in port.log.warn.call_args_list] == ["1", "2"]


async def test_late_connections_begin_a_few_at_a_time_and_outlast_a_reload(port: Port, mock_clock: MockClock) -> None:
    for _ in range(5 * STARTS_MAX):
        port.dial("silent", age_s=LATE_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(port.serve)
        while not port.begun:
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert len(port.begun) <= 2 * STARTS_MAX
    await port.serve_backlog()
    assert len(port.begun) == 5 * STARTS_MAX


async def test_connections_beyond_the_limit_stay_in_the_backlog(
    port: Port, monkeypatch: pytest.MonkeyPatch, mock_clock: MockClock
) -> None:
    monkeypatch.setattr(accept, "WAITING_MAX", 2)
    port.waiting = WaitingConnections(port.log)
    for name in "abcd":
        port.dial(name, age_s=LATE_S)
    await port.serve_backlog()
    assert port.begun == list("badc")


@pytest.mark.parametrize("users", [1, 1000])
async def test_handshakes_slow_down_only_while_many_users_wait_for_bcrypt(
    port: Port, monkeypatch: pytest.MonkeyPatch, mock_clock: MockClock, users: int
) -> None:
    release = threading.Event()
    monkeypatch.setattr(password_checks, "cpu_limit", lambda: 1)
    monkeypatch.setattr(password_checks, "matches_bcrypt", lambda stored, provided: release.wait())
    async with trio.open_nursery() as nursery:
        try:
            for number in range(20):
                nursery.start_soon(
                    partial(password_checks.password_checks().matches, stored=str(number % users), provided="")
                )
            await wait_all_tasks_blocked()
            port.dial("client")
            nursery.start_soon(port.serve)
            await wait_all_tasks_blocked()
            assert bool(port.begun) == (users == 1)
            mock_clock.jump(LATE_S / 10)
            await wait_all_tasks_blocked()
            assert port.begun == ["client"]
        finally:
            release.set()
            nursery.cancel_scope.cancel()
