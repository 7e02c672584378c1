"""Misbehaving clients for load tests.

    python -m bench.kit.attacks NAME HOST PORT SECONDS [CONNECTIONS [PAUSE]]

Each attack runs in one thread on plain sockets. It is designed to be expensive for the server, not to be fast.
"""

from __future__ import annotations

import contextlib
import random
import selectors
import socket
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

CONNECT: Final = b'CONNECT {"verbose":false}\r\n'
RECEIVE_BYTES: Final = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Attack:
    """Clients that send `preamble` and then chunks from `next_chunk`, and reconnect when disconnected.

    With `reads`, they read the server's output. They wait `pause_s` between chunks and before reconnecting.
    """

    connections: int
    preamble: bytes = CONNECT
    next_chunk: Callable[[int], bytes]
    reads: bool = True
    pause_s: float = 0.0


def _noise(number: int) -> bytes:
    return random.Random(number).randbytes(4096)


def _churn(number: int) -> bytes:
    """Add and remove wildcard subscriptions to invalidate the server's match cache."""
    return b"".join(b"SUB churn.%d.* %d\r\nUNSUB %d\r\n" % (number + at, at, at) for at in range(200))


def _new_subjects(number: int) -> bytes:
    return b"".join(b"PUB once.%d.%d 0\r\n\r\n" % (number, at) for at in range(500))


def _deep_subject(number: int) -> bytes:
    subject = b"a." * 2000 + b"%d" % number
    return b"PUB " + subject + b" 0\r\n\r\n"


def _deep_wildcards() -> bytes:
    lines = []
    for at in range(500):
        tokens = [b"a"] * 2000
        tokens[at] = b"*"
        lines.append(b"SUB " + b".".join(tokens) + b".* %d\r\n" % at)
    return CONNECT + b"".join(lines)


_PINGS: Final = b"PING\r\n" * 5000
_LARGE: Final = b"PUB nobody 900000\r\n" + b"x" * 900_000 + b"\r\n"
_SMALL: Final = b"PUB nobody 10\r\n0123456789\r\n" * 5000

ATTACKS: Final = {
    "noise": Attack(connections=20, preamble=b"", next_chunk=_noise),
    "half-frame": Attack(
        connections=20, next_chunk=lambda number: b"PUB half 900000\r\n" + b"x" * (number % 5000), pause_s=0.01
    ),
    "endless-line": Attack(connections=20, preamble=b"SUB ", next_chunk=lambda _: b"a" * 65536),
    "pings-unread": Attack(connections=20, next_chunk=lambda _: _PINGS, reads=False),
    "pings": Attack(connections=20, next_chunk=lambda _: _PINGS),
    "flood-small": Attack(connections=20, next_chunk=lambda _: _SMALL),
    "flood-large": Attack(connections=20, next_chunk=lambda _: _LARGE),
    "wildcard-churn": Attack(connections=20, next_chunk=_churn),
    "new-subjects": Attack(connections=20, next_chunk=_new_subjects),
    "deep-subjects": Attack(connections=4, preamble=_deep_wildcards(), next_chunk=_deep_subject),
    "storm": Attack(connections=50, next_chunk=lambda _: b"NONSENSE\r\n"),
    "silent": Attack(connections=5000, preamble=b"", next_chunk=lambda _: b"", pause_s=1.0),
    "drip": Attack(
        connections=1000, preamble=b"", next_chunk=lambda number: b"PUB a 1000\r\n"[number % 12 :][:1], pause_s=0.2
    ),
}


class Attacker:
    """A connection that reconnects whenever it is closed."""

    def __init__(self, attack: Attack, address: tuple[str, int], selector: selectors.BaseSelector) -> None:
        self._attack = attack
        self._address = address
        self._selector = selector
        self._number = 0
        self._open()

    def _open(self) -> None:
        self._pending = self._attack.preamble
        self._is_open = True
        self.due_s = 0.0
        self._socket = socket.socket()
        self._socket.setblocking(False)
        self._socket.connect_ex(self._address)
        self._selector.register(self._socket, self._interest(), self)

    def _interest(self) -> int:
        return selectors.EVENT_WRITE | (selectors.EVENT_READ if self._attack.reads else 0)

    def act(self, ready: int) -> None:
        """Read and write without blocking."""
        try:
            if ready & selectors.EVENT_READ and not self._socket.recv(RECEIVE_BYTES):
                raise ConnectionResetError
            if ready & selectors.EVENT_WRITE:
                self._write()
        except BlockingIOError:
            pass
        except OSError:
            self._selector.unregister(self._socket)
            self._socket.close()
            if self._attack.pause_s:
                self._is_open = False
                self.due_s = time.monotonic() + self._attack.pause_s
            else:
                self._open()

    def _write(self) -> None:
        if not self._pending:
            self._number += 1
            self._pending = self._attack.next_chunk(self._number)
            if self._attack.pause_s:
                self.due_s = time.monotonic() + self._attack.pause_s
                self._selector.modify(self._socket, selectors.EVENT_READ, self)
        if self._pending:
            self._pending = self._pending[self._socket.send(self._pending) :]

    def wake(self, now_s: float) -> None:
        """Resume if the pause has ended."""
        if not self.due_s or self.due_s > now_s:
            return
        self.due_s = 0.0
        if not self._is_open:
            self._open()
        else:
            with contextlib.suppress(KeyError, ValueError):
                self._selector.modify(self._socket, self._interest(), self)


def run(attack: Attack, address: tuple[str, int], seconds: float) -> None:
    """Run an attack for `seconds`."""
    selector = selectors.DefaultSelector()
    attackers = [Attacker(attack, address, selector) for _ in range(attack.connections)]
    end_s = time.monotonic() + seconds
    while (now_s := time.monotonic()) < end_s:
        for key, ready in selector.select(min(attack.pause_s, 0.05) or 0.05):
            key.data.act(ready)
        if attack.pause_s:
            for attacker in attackers:
                attacker.wake(now_s)


if __name__ == "__main__":
    name, host, port, seconds, *shape = sys.argv[1:]
    chosen = ATTACKS[name]
    if shape:
        chosen = replace(chosen, connections=int(shape[0]))
    if shape[1:]:
        chosen = replace(chosen, pause_s=float(shape[1]))
    run(chosen, (host, int(port)), float(seconds))
