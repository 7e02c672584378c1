"""Inputs that are whole connections. Each has one mutated unit, since the first error usually closes it."""

from __future__ import annotations

import select
import socket
import ssl
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple, TypeAlias

from tests.fuzz.live import dialogues
from tests.fuzz.live.connection import READ_BYTES, dial, dial_as_role
from tests.fuzz.live.dialogues import Dialogue
from tests.fuzz.live.setups import HOST, Port, Setup

Script: TypeAlias = Callable[[Setup, Random, bool], Dialogue]
"""Returns a dialogue, whose login succeeds if the last argument is true."""

BATCH: Final = 30
SMALL_BATCH: Final = 12
"""For TLS, which is slow, for routes, which each get all interest, and for the role link, which limits handshakes."""
QUIET_S: Final = 0.05
"""After this long without output, the remaining inputs count as incomplete."""
PATIENCE_S: Final = 2.0
"""The longest time for any one step of a batch."""


@dataclass(frozen=True, slots=True)
class Transmission:
    """What was sent on one connection, and whether the server got to its end."""

    port: Port
    data: bytes
    is_answered: bool = False


class Parts(NamedTuple):
    """An input, split where the sender waits for the server. The first two parts may be empty."""

    request: bytes
    login: bytes
    rest: bytes


def compose(dialogue: Dialogue, random: Random, *, after_login: bool) -> Parts:
    """Return the login and a few operations. Either a unit of the login or the last operation but one is mutated."""
    continuing = [unit for unit in dialogue.operations if not unit.is_final]
    units = dialogue.login + random.sample(continuing, min(len(continuing), 4))
    encoded = [unit.valid() for unit in units]
    first, last = int(units[0].is_request) if dialogue.login else 0, len(dialogue.login)
    if after_login:
        encoded.insert(-1, random.choice(dialogue.operations).mutated(random))
    else:
        at = random.randrange(last)
        encoded[at] = units[at].mutated(random)
    request, login, rest = b"".join(encoded[:first]), b"".join(encoded[first:last]), b"".join(encoded[last:])
    if after_login and dialogue.pong and random.random() < 0.9:
        return Parts(request, login + dialogue.ping, rest + dialogue.ping)
    return Parts(request, b"", login + rest + dialogue.ping)


class Listeners:
    """Sends batches to the node's listeners, and to the node as a hub or a gateway that it dials."""

    def __init__(self, setup: Setup, tls: ssl.SSLContext) -> None:
        self._setup = setup
        self._tls = tls
        self._accepting = {port: socket.create_server((HOST, port)) for port in (Port.FAKE_HUB, Port.FAKE_GATEWAY)}

    def close(self) -> None:
        for listener in self._accepting.values():
            listener.close()

    def connect(self, script: Script, random: Random, *, after_login: bool) -> list[Transmission]:
        count = SMALL_BATCH if script in (dialogues.role_link, dialogues.route) else BATCH
        batch = [script(self._setup, random, after_login) for _ in range(count)]

        def open_socket(dialogue: Dialogue) -> socket.socket:
            return dial_as_role() if dialogue.port is Port.ROLE_LINK and after_login else dial(dialogue.port)

        return _converse(batch, open_socket, random, after_login=after_login)

    def start_tls(self, random: Random) -> list[Transmission]:
        return _converse([dialogues.client_hello(self._tls)] * BATCH, _dial_and_read_info, random, after_login=False)

    def connect_with_tls(self, random: Random, *, after_login: bool) -> list[Transmission]:
        def open_socket(dialogue: Dialogue) -> socket.socket:
            return self._tls.wrap_socket(_dial_and_read_info(dialogue), server_hostname="localhost")

        batch = [dialogues.client(self._setup, random, after_login) for _ in range(SMALL_BATCH)]
        return _converse(batch, open_socket, random, after_login=after_login)

    def accept(self, random: Random) -> list[Transmission]:
        """Answer the connections that the node has opened since the last call."""
        sent = []
        for port, script in ((Port.FAKE_HUB, dialogues.hub), (Port.FAKE_GATEWAY, dialogues.remote_gateway)):
            listener = self._accepting[port]
            for _ in range(BATCH):
                if not select.select([listener], [], [], 0)[0]:
                    break
                batch, sock = [script(self._setup, random, True)], listener.accept()[0]
                sent += _converse(batch, lambda _, sock=sock: sock, random, after_login=random.random() < 0.5)
        return sent


def _dial_and_read_info(dialogue: Dialogue) -> socket.socket:
    sock, received = dial(dialogue.port), b""
    while not received.endswith(b"\n") and (data := sock.recv(READ_BYTES)):
        received += data
    return sock


def _converse(
    batch: Iterable[Dialogue], open_socket: Callable[[Dialogue], socket.socket], random: Random, *, after_login: bool
) -> list[Transmission]:
    """Send all inputs, give the server time to handle them, and end the connections."""
    with ExitStack() as stack:
        sockets = {stack.enter_context(open_socket(dialogue)): dialogue for dialogue in batch}
        inputs = {sock: compose(dialogue, random, after_login=after_login) for sock, dialogue in sockets.items()}
        requests = {sock: parts.request for sock, parts in inputs.items() if parts.request}
        _send(requests)
        _read_until(dict.fromkeys(requests, b"\r\n\r\n"), quiet_s=PATIENCE_S if after_login else QUIET_S)
        logins = {sock: parts.login for sock, parts in inputs.items() if parts.login}
        _send(logins)
        _read_until({sock: sockets[sock].pong for sock in logins}, quiet_s=PATIENCE_S)
        _send({sock: parts.rest for sock, parts in inputs.items()})
        answered = _read_until({sock: dialogue.pong for sock, dialogue in sockets.items()}, quiet_s=QUIET_S)
        for sock in sockets:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_WR)
        _read_until(dict.fromkeys(sockets), quiet_s=QUIET_S)
        return [Transmission(sockets[sock].port, b"".join(parts), sock in answered) for sock, parts in inputs.items()]


def _send(data: dict[socket.socket, bytes]) -> None:
    for sock, part in data.items():
        sock.settimeout(PATIENCE_S)
        with suppress(OSError):  # the server may close the connection or stop reading at any point
            sock.sendall(part)
        sock.setblocking(False)


def _read_until(markers: dict[socket.socket, bytes | None], *, quiet_s: float) -> set[socket.socket]:
    """Read each socket up to its marker or its end. Return those whose marker came."""
    waiting, found, deadline = set(markers), set(), time.monotonic() + PATIENCE_S
    while waiting and time.monotonic() < deadline and (readable := select.select(waiting, [], [], quiet_s)[0]):
        for sock in readable:
            try:
                data = sock.recv(READ_BYTES)
            except (BlockingIOError, ssl.SSLWantReadError):
                continue
            except OSError:
                data = b""
            if (marker := markers[sock]) and marker in data:
                found.add(sock)
            if not data or sock in found:
                waiting.remove(sock)
    return found
