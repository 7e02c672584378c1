"""A blocking connection that publishes and receives well-framed messages, as a client, a route or a role."""

from __future__ import annotations

import itertools
import json
import select
import socket
import struct
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from natsfleet.shared.role_link.handshake import log_in
from tests.fuzz.live.setups import CLUSTER, HOST, LINK_TOKEN, Json, Port

TIMEOUT_S: Final = 60.0
"""Long enough for an overloaded machine. A node that takes longer has hung."""
READ_BYTES: Final = 1 << 18


class ClosedError(Exception):
    """The server closed the connection."""


@dataclass(frozen=True, slots=True)
class Message:
    subject: bytes
    payload: bytes = b""
    headers: bytes = b""
    reply: bytes = b""


def dial(port: int) -> socket.socket:
    """Connect to the node. Closing the socket resets the connection, so that no port stays in TIME_WAIT."""
    sock = socket.socket()
    sock.settimeout(TIMEOUT_S)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    try:
        sock.connect((HOST, port))
    except OSError:
        sock.close()
        raise
    return sock


def dial_as_role() -> socket.socket:
    sock = dial(Port.ROLE_LINK)
    try:
        log_in(sock, role="fuzzer", token=LINK_TOKEN)
    except OSError as error:  # the handshake has a short timeout
        sock.close()
        raise ClosedError(error) from None
    return sock


def json_line(verb: bytes, fields: Json) -> bytes:
    return b"%b %b\r\n" % (verb, json.dumps(fields).encode())


def frame(message: Message, *, verb: bytes = b"PUB", header_verb: bytes = b"HPUB") -> bytes:
    """Encode a message. For a route, the verbs include the account."""
    address, size = b" ".join(filter(None, (message.subject, message.reply))), len(message.headers + message.payload)
    if message.headers:
        line = b"%b %b %d %d" % (header_verb, address, len(message.headers), size)
    else:
        line = b"%b %b %d" % (verb, address, size)
    return b"%b\r\n%b%b\r\n" % (line, message.headers, message.payload)


class Connection:
    """Messages that are not awaited as a response collect in `received`. A route is bound to `route_account`."""

    _inboxes = itertools.count()

    def __init__(self, sock: socket.socket, *, route_account: bytes = b"") -> None:
        self._socket = sock
        self._socket.setblocking(False)
        self._account = route_account
        self._buffer = bytearray()
        self._pongs = 0
        self._numbers = itertools.count(1)
        self.inbox = b"_INBOX.fuzz%d" % next(self._inboxes)
        self.received: list[Message] = []
        self.interest: list[list[bytes]] = []
        """The arguments of each RS+ or LS+."""
        self.last_error = b""
        self.client_id = 0

    @classmethod
    def client(cls, login: Json) -> Connection:
        connection = cls(dial(Port.CLIENT))
        return connection._open(
            json_line(b"CONNECT", {"verbose": False, "headers": True, "no_responders": True} | login)
        )

    @classmethod
    def route(cls, account: str) -> Connection:
        connection = cls(dial(Port.ROUTE), route_account=account.encode())
        name = f"FUZZER{next(cls._inboxes)}"
        connect = json_line(b"CONNECT", {"name": name, "cluster": CLUSTER, "headers": True})
        return connection._open(connect + json_line(b"INFO", {"server_id": name, "cluster": CLUSTER, "headers": True}))

    @classmethod
    def leafnode(cls, login: Json) -> Connection:
        """Connect only to learn the account's interest."""
        connection = cls(dial(Port.LEAFNODE))
        connection.send(json_line(b"CONNECT", {"name": f"FUZZER{next(cls._inboxes)}", "version": "2.15.1"} | login))
        connection.flush()
        return connection

    @classmethod
    def role(cls) -> Connection:
        """Connect as a separately started role, which is a client in the system account."""
        return cls(dial_as_role())._open(b"")

    def _open(self, handshake: bytes) -> Connection:
        self.send(handshake)
        self.flush()
        self.subscribe(self.inbox + b".*")
        return self

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def subscribe(self, subject: bytes) -> None:
        if self._account:
            self.send(b"RS+ %b %b\r\n" % (self._account, subject))
        else:
            self.send(b"SUB %b %d\r\n" % (subject, next(self._numbers)))

    def publish(self, messages: Iterable[Message]) -> None:
        verbs = {"verb": b"RMSG " + self._account, "header_verb": b"HMSG " + self._account} if self._account else {}
        self.send(b"".join(frame(message, **verbs) for message in messages))

    def send(self, data: bytes) -> None:
        """Send bytes, reading meanwhile so that the server never has to wait for this connection."""
        rest, deadline = memoryview(data), time.monotonic() + TIMEOUT_S
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise TimeoutError("the server has stopped reading") from None
                select.select([self._socket], [self._socket], [], 1)
                self.read(0)
            except ConnectionError as error:
                raise ClosedError(self.last_error or error) from None

    def flush(self) -> None:
        """Wait until the server has read all that was sent."""
        expected = self._pongs + 1
        self.send(b"PING\r\n")
        if not self.wait(lambda: self._pongs >= expected, TIMEOUT_S):
            raise TimeoutError("the server does not answer PING")

    def start_request(self, subject: bytes, payload: bytes = b"") -> bytes:
        """Send a request and return its reply subject."""
        reply = b"%b.%d" % (self.inbox, next(self._numbers))
        self.publish([Message(subject, payload, reply=reply)])
        return reply

    def request(self, subject: bytes, payload: bytes = b"", *, within_s: float = TIMEOUT_S) -> Message | None:
        return self.take(self.start_request(subject, payload), within_s=within_s)

    def take(self, subject: bytes, *, within_s: float) -> Message | None:
        """Remove the next message whose subject is `subject` from `received`, waiting for it if necessary."""
        checked = 0

        def has_arrived() -> bool:
            nonlocal checked
            while checked < len(self.received) and self.received[checked].subject != subject:
                checked += 1
            return checked < len(self.received)

        return self.received.pop(checked) if self.wait(has_arrived, within_s) else None

    def take_all(self) -> list[Message]:
        self.read(0)
        received, self.received = self.received, []
        return received

    def wait(self, condition: Callable[[], bool], within_s: float) -> bool:
        deadline = time.monotonic() + within_s
        while not condition():
            left_s = deadline - time.monotonic()
            self.read(max(left_s, 0))
            if left_s <= 0:
                return condition()
        return True

    def read(self, within_s: float) -> None:
        """Parse what has arrived, or what arrives first."""
        if not select.select([self._socket], [], [], within_s)[0]:
            return
        try:
            while len(data := self._socket.recv(READ_BYTES)) == READ_BYTES and len(self._buffer) < 64 * READ_BYTES:
                self._buffer += data
        except BlockingIOError:
            data = None
        except ConnectionError:
            data = b""
        self._buffer += data or b""
        self._parse()
        if data == b"":
            raise ClosedError(self.last_error or "end of file")

    def _parse(self) -> None:
        buffer, start, pings = self._buffer, 0, 0
        while (end := buffer.find(b"\r\n", start)) >= 0:
            line = bytes(buffer[start:end])
            verb, *words = line.split(b" ")
            end += 2
            if verb in (b"MSG", b"HMSG", b"RMSG"):
                size = int(words.pop())
                if len(buffer) < end + size + 2:
                    break
                split = end + (int(words.pop()) if verb == b"HMSG" else 0)
                subject, reply = words[1 if self._account else 0], words[2] if len(words) == 3 else b""
                self.received.append(
                    Message(subject, bytes(buffer[split : end + size]), bytes(buffer[end:split]), reply)
                )
                end += size + 2
            elif verb in (b"RS+", b"LS+"):
                self.interest.append(words)
            elif verb == b"INFO" and not self.client_id:
                self.client_id = json.loads(line[len(verb) :]).get("client_id", 0)
            elif verb == b"-ERR":
                self.last_error = line
            self._pongs += verb == b"PONG"
            pings += verb == b"PING"
            start = end
        del buffer[:start]
        if pings:
            self._socket.send(b"PONG\r\n")
