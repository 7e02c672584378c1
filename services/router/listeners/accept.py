"""Accepts connections, and begins their handshakes at the rate at which the router finishes them.

Connections wait in the kernel's backlog, where they cost nothing and no timeout is running. Those that have become late
there are set aside for those that can still finish. A handshake that waits for its peer holds up no other.
"""

from __future__ import annotations

import math
import resource
import socket
from collections.abc import Callable
from typing import Final

import trio
from msgspec import Struct

from natsfleet.shared.linux.sockets import has_hung_up, input_age_s
from natsfleet.shared.net.handshake_batches import handshake_batches
from natsfleet.shared.net.password_checks import password_checks
from natsfleet.shared.net.tls import HANDSHAKE_RECORD
from natsfleet.shared.net.turns import LATE_S, LoginQueue
from natsfleet.shared.telemetry.log import Logger

STARTS_MAX: Final = 8
"""Maximum number of handshakes that a listener begins in one iteration of the event loop. Each iteration also advances
all that have begun, so this bounds the work that a handshake shares its iterations with.
"""
CHECKS_MAX: Final = 128
"""Maximum number of connections that are accepted, or examined, in one iteration of the event loop."""
WAITING_MAX: Final = 8192
"""Maximum number of connections that a listener sets aside. They also get at most a quarter of the file descriptors."""
RETRY_DELAY_S: Final = 0.1
"""Delay after accept() fails, typically for lack of file descriptors or memory."""
WARNING_INTERVAL_S: Final = 10.0


class _Accepted(Struct, frozen=True):
    connection: socket.socket
    ip: str
    port: int


class WaitingConnections:
    """The connections of one listener whose handshakes have not begun. They outlast the accept loop in a reload."""

    __slots__ = ("_abandoned", "_log", "_queue", "_waiting_max", "_warn_at")

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._queue: LoginQueue[_Accepted] = LoginQueue()
        self._waiting_max = min(WAITING_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)
        self._abandoned = 0
        self._warn_at = 0.0

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def warning_due(self) -> float:
        """The time at which `start_some` has abandoned connections to report."""
        return self._warn_at if self._abandoned else math.inf

    def accept_from(self, listener: socket.socket) -> None:
        """Accept until there are enough connections that are not late. May raise OSError."""
        now = trio.current_time()
        for _ in range(CHECKS_MAX):
            if self._queue.count_timely(now) >= STARTS_MAX or len(self._queue) >= self._waiting_max:
                return
            try:
                connection, address = listener.accept()
            except BlockingIOError:
                return
            except ConnectionAbortedError:
                continue
            waited_s = input_age_s(connection)
            if waited_s < LATE_S or not self._close_if_abandoned(connection):
                accepted = _Accepted(connection, address[0].removeprefix("::ffff:"), address[1])
                self._queue.push(accepted, since=now - waited_s)

    def start_some(self, on_connection: Callable[[socket.socket, str, int], None]) -> None:
        """Pass on the connections whose turn has come."""
        now, started = trio.current_time(), 0
        for _ in range(min(len(self._queue), CHECKS_MAX)):
            waited = self._queue.pop(now)
            accepted = waited.item
            if waited.is_late(now) and self._close_if_abandoned(accepted.connection):
                continue
            self._queue.count_turn()
            accepted.connection.setblocking(False)
            on_connection(accepted.connection, accepted.ip, accepted.port)
            if (started := started + 1) == STARTS_MAX:
                break
        if now >= self.warning_due:
            self._log.warn(f"Connections that gave up while they waited for their handshake: {self._abandoned}")
            self._abandoned, self._warn_at = 0, now + WARNING_INTERVAL_S

    def close(self) -> None:
        """Close the waiting connections."""
        while self._queue:
            self._queue.pop(trio.current_time()).item.connection.close()

    def _close_if_abandoned(self, connection: socket.socket) -> bool:
        """A client without TLS may send its messages and close without waiting, so such input is still served."""
        if not has_hung_up(connection):
            return False
        try:
            first = connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError:
            first = b""
        if first and first[0] != HANDSHAKE_RECORD:
            return False
        connection.close()
        self._abandoned += 1
        return True


async def accept_loop(
    listener: socket.socket,
    on_connection: Callable[[socket.socket, str, int], None],
    log: Logger,
    *,
    waiting: WaitingConnections,
    is_urgent: bool = False,
) -> None:
    """Call `on_connection(socket, ip, port)` with each accepted, non-blocking socket, until cancelled.

    A listener that `is_urgent` does not wait for the logins of clients. The caller closes `waiting`.
    """
    retry_at = 0.0
    while True:
        if waiting:
            await trio.lowlevel.checkpoint()
        else:
            with trio.move_on_at(waiting.warning_due):
                if retry_at > trio.current_time():
                    await trio.sleep_until(retry_at)
                await trio.lowlevel.wait_readable(listener)
        if not is_urgent:
            await password_checks().pause_if_behind()
        await handshake_batches().wait_for_capacity(is_urgent=is_urgent)
        await trio.lowlevel.checkpoint_if_cancelled()  # A reload or a stop may have come since this task was woken.
        try:
            if retry_at <= trio.current_time():
                waiting.accept_from(listener)
        except OSError as error:
            log.error(f"Error accepting a connection: {error}; trying again in {RETRY_DELAY_S} s")
            retry_at = trio.current_time() + RETRY_DELAY_S
        waiting.start_some(on_connection)
