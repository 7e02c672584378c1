"""A NATS client on a plain socket, with headers, prebuilt frames and one deadline for all that it does."""

from __future__ import annotations

import contextlib
import json
import socket
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple, TypeAlias

from bench.comparison.topologies import HOST
from bench.kit.api_client import API_PREFIX
from bench.shapes.answers import Answer, WrongAnswerError, decode_answer

Fields: TypeAlias = Mapping[str, object]
"""The members of a JSON request."""
Headers: TypeAlias = Mapping[str, str | int]

_READ_BYTES = 1 << 20
_POLL_PAUSE_MIN_S, _POLL_PAUSE_MAX_S = 0.005, 0.1
# A server without a leader drops requests, so a poll does not wait for the deadline.
_POLL_ATTEMPT_S = 1.0


class Message(NamedTuple):
    """A received message. `inbox` is the subscription that it arrived on."""

    inbox: int
    subject: str
    reply: str
    headers: bytes
    payload: bytes

    @property
    def status(self) -> str:
        """The status, such as `404 No Messages`, or an empty string."""
        return self.headers.partition(b"\r\n")[0][len(b"NATS/1.0 ") :].decode()

    def header(self, name: str) -> str:
        """Return the value of a header, or an empty string."""
        return self.headers.partition(f"\r\n{name}: ".encode())[2].partition(b"\r\n")[0].decode()

    def answer(self) -> Answer:
        """Decode the payload. Raise WrongAnswerError for a status or an error."""
        if self.status:
            raise WrongAnswerError(f"status {self.status}")
        return decode_answer(self.payload)


def encode_publish(subject: str, payload: bytes = b"", *, reply: str = "", headers: Headers | None = None) -> bytes:
    """Return the frame that publishes a message."""
    address = f"{subject} {reply}".strip().encode()
    if not headers:
        return b"PUB %s %d\r\n%s\r\n" % (address, len(payload), payload)
    block = "".join(["NATS/1.0\r\n", *(f"{name}: {value}\r\n" for name, value in headers.items()), "\r\n"]).encode()
    return b"HPUB %s %d %d\r\n%s%s\r\n" % (address, len(block), len(block) + len(payload), block, payload)


def encode_fields(fields: Fields | None) -> bytes:
    """Return the body of a request."""
    return b"" if fields is None else json.dumps(fields).encode()


class Connection:
    """A client that logs in with its name as the password. Every wait raises TimeoutError after `timeout_s` in all."""

    def __init__(self, port: int, *, user: str, timeout_s: float) -> None:
        self._socket = socket.create_connection((HOST, port), timeout=timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._prefix = f"_INBOX.{time.monotonic_ns()}"
        self._inbox = 0
        self._unparsed = b""
        self._messages: deque[Message] = deque()
        self.allow(timeout_s)
        options = {"verbose": False, "headers": True, "no_responders": True, "user": user, "pass": user}
        self.send(f"CONNECT {json.dumps(options)}\r\n".encode())
        self.renew_inbox()

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def allow(self, timeout_s: float) -> None:
        """Set the deadline to `timeout_s` from now."""
        self._deadline = time.monotonic() + timeout_s

    @property
    def reply(self) -> str:
        """A subject on which `receive` listens. It also listens on the subjects that have further tokens."""
        return f"{self._prefix}.{self._inbox}.r"

    def renew_inbox(self) -> None:
        """Change `reply`, so that late responses to earlier requests are ignored."""
        self._inbox += 1
        self.send(f"UNSUB {self._inbox - 1}\r\nSUB {self._prefix}.{self._inbox}.> {self._inbox}\r\n".encode())

    def listen(self) -> str:
        """Return a further subject on which `receive` listens, for a sender that looks for a literal subscription."""
        subject = f"{self._prefix}.literal.{self._inbox}"
        self.send(f"SUB {subject} {self._inbox}.literal\r\n".encode())
        return subject

    def send(self, frames: bytes) -> None:
        """Send encoded frames."""
        self._socket.settimeout(self._seconds_until(self._deadline))
        self._socket.sendall(frames)

    def ask(self, subject: str, payload: bytes = b"", headers: Headers | None = None) -> None:
        """Send a request without waiting for its response."""
        self.send(encode_publish(subject, payload, reply=self.reply, headers=headers))

    def receive(self, timeout_s: float | None = None) -> Message:
        """Return the next message."""
        end = self._deadline if timeout_s is None else min(self._deadline, time.monotonic() + timeout_s)
        while True:
            while self._messages:
                if (message := self._messages.popleft()).inbox == self._inbox:
                    return message
            self._socket.settimeout(self._seconds_until(end))
            if not (data := self._socket.recv(_READ_BYTES)):
                raise ConnectionError("the server closed the connection")
            self._parse(self._unparsed + data)

    def request(self, subject: str, payload: bytes = b"", headers: Headers | None = None) -> Message:
        """Send a request and return its response."""
        self.ask(subject, payload, headers)
        return self.receive()

    def call(self, call: str, fields: Fields | None = None) -> Answer:
        """Send an API request such as `STREAM.INFO.S`. Raise WrongAnswerError if it is refused."""
        try:
            return self.request(API_PREFIX + call, encode_fields(fields)).answer()
        except WrongAnswerError as error:
            raise WrongAnswerError(f"{call}: {error}") from None

    def poll(
        self, call: str, is_done: Callable[[Answer], bool] = lambda _: True, fields: Fields | None = None
    ) -> Answer:
        """Repeat an idempotent API request until it succeeds with an answer that `is_done` accepts."""
        pause_s, attempt_s, last = _POLL_PAUSE_MIN_S, _POLL_ATTEMPT_S, "no response"
        while time.monotonic() < self._deadline:
            try:
                self.ask(API_PREFIX + call, encode_fields(fields))
                answer = self.receive(attempt_s).answer()
                if is_done(answer):
                    return answer
                last = f"{answer.state}, {answer.cluster}"
            except WrongAnswerError as error:
                last = str(error)
            except TimeoutError:
                attempt_s *= 1.5
                with contextlib.suppress(TimeoutError):
                    self.renew_inbox()
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.5, _POLL_PAUSE_MAX_S)
        raise TimeoutError(f"{call}: {last}")

    @staticmethod
    def _seconds_until(end: float) -> float:
        if (left_s := end - time.monotonic()) <= 0:
            raise TimeoutError("timed out")
        return left_s

    def _parse(self, data: bytes) -> None:
        start = 0
        while (line_end := data.find(b"\r\n", start)) >= 0:
            kind, *words = data[start:line_end].split()
            body = end = line_end + 2
            if kind in (b"MSG", b"HMSG"):
                end += int(words.pop()) + 2
                if end > len(data):
                    break
                payload = body + (int(words.pop()) if kind == b"HMSG" else 0)
                reply = words[2].decode() if len(words) > 2 else ""
                headers, content = data[body:payload], data[payload : end - 2]
                inbox = int(words[1].partition(b".")[0])
                self._messages.append(Message(inbox, words[0].decode(), reply, headers, content))
            elif kind == b"PING":
                self._socket.sendall(b"PONG\r\n")
            elif kind == b"-ERR":
                raise ConnectionError(f"the server sent {data[start:line_end].decode()}")
            start = end
        self._unparsed = data[start:]
