"""A blocking, pipelining client that sorts messages by subscription.

It appends a per-sequence suffix to stream names on the wire, so late messages of one sequence cannot reach the next.
"""

from __future__ import annotations

import itertools
import re
import select
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Mapping

import msgspec

from tests.differential.jetstream.operations import Json
from tests.kit.jetstream import header_block
from tests.kit.protocol_splitter import ProtocolSplitter
from tests.kit.raw_client import CHUNK_BYTES, Message, parse_message
from tests.kit.servers import Server

STREAM_NAME = re.compile(rb"\bS\d\b")
_connection_ids = itertools.count()


class Connection:
    """One client connection. `received` holds the messages of each subscription by its ID."""

    def __init__(self, server: Server, suffix: str) -> None:
        self.inbox = f"_INBOX.{next(_connection_ids):08}"
        self.received: defaultdict[str, list[Message]] = defaultdict(list)
        self._suffix = suffix.encode()
        self._responses: dict[str, Message] = {}
        self._request_ids = itertools.count()
        self._splitter = ProtocolSplitter()
        self._socket = socket.create_connection((server.host, server.client_port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._output = b'CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\n'
        self.subscribe(f"{self.inbox}.probe.*", "probe")

    def _rename(self, data: bytes) -> bytes:
        return STREAM_NAME.sub(lambda name: name[0] + self._suffix, data)

    def subscribe(self, subject: str, sid: str, queue: str = "") -> None:
        """Queue a subscription."""
        self._output += self._rename(f"SUB {subject} {queue}".encode()) + f" {sid}\r\n".encode()

    def publish(self, subject: str, reply: str, body: Json, headers: Mapping[str, str] | None = None) -> None:
        """Queue a message. A body that is not a string is encoded as JSON."""
        payload = self._rename(body.encode() if isinstance(body, str) else msgspec.json.encode(body))
        if headers:
            block = self._rename(header_block(*(f"{name}: {value}" for name, value in headers.items())))
            line, payload = f"HPUB {subject} {reply} {len(block)}", block + payload
        else:
            line = f"PUB {subject} {reply}"
        self._output += b"%b %d\r\n%b\r\n" % (self._rename(line.encode()), len(payload), payload)

    def probe(self, subject: str, body: Json = "") -> str:
        """Queue a request whose response stays out of `received`, and return its reply subject."""
        reply = f"{self.inbox}.probe.{next(self._request_ids)}"
        self.publish(subject, reply, body)
        return reply

    def response(self, reply: str, within_s: float) -> Message | None:
        """Wait for the response to a probe. Return None on timeout."""
        self.read_until(lambda: reply in self._responses, within_s)
        return self._responses.pop(reply, None)

    def flush(self) -> None:
        """Send the queued output."""
        if self._output:
            self._socket.sendall(self._output)
            self._output = b""

    def read_until(self, condition: Callable[[], object], within_s: float) -> None:
        """Read until the condition holds or the time is up."""
        deadline = time.monotonic() + within_s
        while not condition() and (remaining_s := deadline - time.monotonic()) > 0:
            self.read(remaining_s)

    def read(self, within_s: float) -> None:
        """Flush, then process the next input if it arrives in time."""
        self.flush()
        if not select.select([self._socket], [], [], within_s)[0]:
            return
        if not (data := self._socket.recv(CHUNK_BYTES)):
            raise ConnectionError("the server closed the connection")
        self._splitter.feed(data)
        while item := self._splitter.take():
            if item.startswith((b"MSG", b"HMSG")):
                message = parse_message(item)
                if message.sid == "probe":
                    self._responses[message.subject] = message
                else:
                    self.received[message.sid].append(message)
            elif item.startswith(b"PING"):
                self._output += b"PONG\r\n"
            elif item.startswith(b"-ERR"):
                raise ConnectionError(item.decode())

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()
