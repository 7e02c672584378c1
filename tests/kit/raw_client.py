"""A byte-level NATS client that sends exact bytes and asserts on exact responses, with timeouts.

It reads complete protocol items, so TCP chunking does not matter. Server PINGs can arrive at any time, so they are
answered and hidden from `expect`; use `expect_ping` to test them.
"""

from __future__ import annotations

import json
import re
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Protocol

import trio

from tests.kit.protocol_splitter import ProtocolSplitter
from tests.kit.servers import Server

EXPECT_TIMEOUT_S = 10.0
CHUNK_BYTES = 65536


class ByteStream(Protocol):
    """The client's transport: a TCP, TLS or WebSocket stream."""

    async def send_all(self, data: bytes) -> None: ...

    async def receive_some(self, max_bytes: int | None = None) -> bytes: ...

    async def aclose(self) -> None: ...


class RawClient:
    """One client connection. `info` is the latest INFO, decoded; `info_line` is the first INFO, as raw bytes."""

    def __init__(self, stream: ByteStream) -> None:
        self.stream = stream
        self.info: dict[str, Any] = {}
        self.info_line = b""
        self.answers_pings = True
        self._splitter = ProtocolSplitter()
        self._early_messages: deque[bytes] = deque()
        self._at_eof = False

    # Sending

    async def send(self, data: bytes) -> None:
        """Send raw bytes. If the server has closed the connection, the next read reports it."""
        try:
            await self.stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass

    async def send_chunked(self, data: bytes, *, size: int = 1) -> None:
        """Send `data` in chunks of `size` bytes, each in its own TCP segment where possible."""
        for start in range(0, len(data), size):
            await self.send(data[start : start + size])
            await trio.lowlevel.checkpoint()

    async def send_connect(self, **options: Any) -> None:
        """Send CONNECT with exactly the given fields."""
        await self.send(b"CONNECT " + json.dumps(options).encode() + b"\r\n")

    async def connect(self, **options: Any) -> RawClient:
        """Send CONNECT (non-verbose by default) and confirm with PING/PONG that the server accepted it."""
        await self.send_connect(**{"verbose": False, "pedantic": False, **options})
        if options.get("verbose"):
            await self.expect(b"+OK\r\n")
        await self.ping_pong()
        if options.get("protocol"):
            await self.expect_info()
        return self

    async def ping_pong(self) -> None:
        """Send PING and expect PONG next, which proves that earlier input was processed and produced no other output."""
        await self.send(b"PING\r\n")
        await self.expect(b"PONG\r\n")

    async def subscribe(self, subject: str, *, sid: str = "1", queue: str = "") -> None:
        """Subscribe and wait until the server has processed it. Requires a non-verbose connection.

        A message may arrive before that confirmation, for example a server's periodic event. The next read returns it.
        """
        tokens = ["SUB", subject, *([queue] if queue else []), sid]
        await self.send(" ".join(tokens).encode() + b"\r\nPING\r\n")
        early: list[bytes] = []
        with self._deadline(EXPECT_TIMEOUT_S, lambda: f"the PONG after SUB {subject}"):
            while (item := await self._next_item()).startswith((b"MSG ", b"HMSG ")):
                early.append(item)
        assert item == b"PONG\r\n", self._format_mismatch("PONG", item)
        self._early_messages.extend(early)

    async def publish(self, subject: str, payload: bytes = b"", *, reply: str = "") -> None:
        """Publish and wait until the server has processed it. Requires a non-verbose connection."""
        tokens = ["PUB", subject, *([reply] if reply else []), str(len(payload))]
        await self.send(" ".join(tokens).encode() + b"\r\n" + payload + b"\r\n")
        await self.ping_pong()

    # Receiving

    async def next_item(self, *, within_s: float = EXPECT_TIMEOUT_S) -> bytes:
        """Return the next control line or message with its terminators, or b"" at EOF."""
        with self._deadline(within_s, lambda: "the next item"):
            return await self._next_item()

    async def expect(self, expected: bytes, *, within_s: float = EXPECT_TIMEOUT_S) -> None:
        """Assert that the next complete items are exactly `expected`."""
        actual = b""
        with self._deadline(within_s, lambda: f"{expected!r}, got {actual!r}"):
            while len(actual) < len(expected):
                item = await self._next_item()
                actual += item
                if not item or not expected.startswith(actual):
                    break
        assert actual == expected, self._format_mismatch(repr(expected), actual)

    async def expect_match(self, pattern: bytes, *, within_s: float = EXPECT_TIMEOUT_S) -> re.Match[bytes]:
        """Assert that the next item fully matches `pattern`, and return the match."""
        item = await self.next_item(within_s=within_s)
        match = re.fullmatch(pattern, item, re.DOTALL)
        assert match is not None, self._format_mismatch(f"a match of {pattern!r}", item)
        return match

    async def expect_err(self, text: str, *, within_s: float = EXPECT_TIMEOUT_S) -> None:
        """Assert that the next item is `-ERR` with exactly this text."""
        await self.expect(f"-ERR '{text}'\r\n".encode(), within_s=within_s)

    async def expect_err_and_close(self, text: str, *, within_s: float = EXPECT_TIMEOUT_S) -> None:
        """Expect `-ERR` with this text, followed by EOF."""
        await self.expect_err(text, within_s=within_s)
        await self.expect_closed(within_s=within_s)

    async def expect_closed(self, *, within_s: float = EXPECT_TIMEOUT_S) -> None:
        """Assert that the server closes the connection without sending anything more."""
        item = await self.next_item(within_s=within_s)
        assert item == b"", self._format_mismatch("EOF", item)
        assert not self._splitter.buffered, self._format_mismatch("EOF", self._splitter.buffered)

    async def expect_info(self, **expected_fields: Any) -> dict[str, Any]:
        """Expect an INFO with these fields, store it in `info` and return it."""
        item = await self.next_item()
        assert item.startswith(b"INFO "), self._format_mismatch("INFO", item)
        self.info = json.loads(item[5:])
        for name, value in expected_fields.items():
            assert self.info.get(name) == value, f"expected {name}={value!r} in INFO, got {self.info}"
        return self.info

    async def expect_ping(self, *, within_s: float = EXPECT_TIMEOUT_S) -> None:
        """Expect a PING from the server and leave it unanswered. Requires `answers_pings = False`."""
        assert not self.answers_pings, "expect_ping requires answers_pings = False"
        await self.expect(b"PING\r\n", within_s=within_s)

    async def expect_message(self, within_s: float = EXPECT_TIMEOUT_S) -> Message:
        """Return the next item, which must be MSG or HMSG."""
        return parse_message(await self.next_item(within_s=within_s))

    async def count_until(self, subject: str) -> int:
        """Return the number of messages before the next one on `subject`.

        A PONG cannot end the count, because it may overtake the messages of a publisher on another router.
        """
        count = 0
        while (await self.expect_message()).subject != subject:
            count += 1
        return count

    async def read_initial_info(self) -> None:
        """Read the first INFO of a new connection."""
        item = await self.next_item()
        assert item.startswith(b"INFO "), self._format_mismatch("INFO", item)
        self.info_line = item
        self.info = json.loads(item[5:])

    async def start_tls(self, context: ssl.SSLContext, *, hostname: str = "localhost") -> None:
        """Upgrade the connection to TLS. Nothing may be buffered after the INFO."""
        assert not self._splitter.buffered, f"bytes before TLS: {self._splitter.buffered!r}"
        self.stream = await open_tls(self.stream, context, hostname=hostname)

    async def receive_raw(self, *, within_s: float) -> bytes:
        """Return the next bytes unparsed, or b"" on timeout. Used to check that the server sends nothing."""
        with trio.move_on_after(within_s):
            return await self.stream.receive_some(CHUNK_BYTES)
        return b""

    async def aclose(self) -> None:
        """Close the connection without a graceful shutdown."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 1):
            await trio.aclose_forcefully(self.stream)  # type: ignore[arg-type]

    # Internals

    async def _next_item(self) -> bytes:
        if self._early_messages:
            return self._early_messages.popleft()
        while True:
            item = self._splitter.take()
            if item is None:
                if self._at_eof:
                    return b""
                await self._receive()
            elif item == b"PING\r\n" and self.answers_pings:
                await self.send(b"PONG\r\n")
            else:
                return item

    async def _receive(self) -> None:
        try:
            data = await self.stream.receive_some(CHUNK_BYTES)
        except (trio.BrokenResourceError, ssl.SSLError):  # treat a reset as EOF
            data = b""
        self._at_eof = not data
        self._splitter.feed(data)

    @contextmanager
    def _deadline(self, seconds: float, expected: Callable[[], str]):  # type: ignore[no-untyped-def]
        try:
            with trio.fail_after(seconds):
                yield
        except trio.TooSlowError:
            raise AssertionError(
                f"waited {seconds} s for {expected()}; buffered: {self._splitter.buffered!r}"
            ) from None

    def _format_mismatch(self, expected: str, actual: bytes) -> str:
        rest = [] if self._at_eof else [self._splitter.buffered]
        end = ", then EOF" if self._at_eof else ""
        return f"expected {expected}\n   got {actual!r}{end} {rest if any(rest) else ''}"


class Message:
    """A parsed MSG or HMSG."""

    def __init__(self, *, subject: str, sid: str, reply: str, header: bytes, payload: bytes) -> None:
        self.subject, self.sid, self.reply, self.header, self.payload = subject, sid, reply, header, payload

    def json(self) -> Any:
        """Decode the payload as JSON."""
        return json.loads(self.payload)


def parse_message(item: bytes) -> Message:
    """Parse a MSG or HMSG item."""
    line, _, body = item.partition(b"\r\n")
    tokens = line.decode().split()
    assert tokens and tokens[0] in ("MSG", "HMSG"), f"expected a message, got {item!r}"
    sizes = 2 if tokens[0] == "HMSG" else 1
    header_bytes = int(tokens[-2]) if sizes == 2 else 0
    names = tokens[1:-sizes]
    return Message(
        subject=names[0],
        sid=names[1],
        reply=names[2] if len(names) > 2 else "",
        header=body[:header_bytes],
        payload=body[header_bytes:-2],
    )


async def open_tls(stream: Any, context: ssl.SSLContext, *, hostname: str = "localhost") -> ByteStream:
    """Perform a client-side TLS handshake on an open stream."""
    tls_stream = trio.SSLStream(stream, context, server_hostname=hostname, https_compatible=True)
    with trio.fail_after(EXPECT_TIMEOUT_S):
        await tls_stream.do_handshake()
    return tls_stream


async def open_connection(
    server: Server, *, port: int | None = None, within_s: float = EXPECT_TIMEOUT_S
) -> trio.SocketStream:
    """Open a plain TCP connection to `port`, by default the server's client port."""
    with trio.fail_after(within_s):
        return await trio.open_tcp_stream(server.host, port or server.client_port)


@asynccontextmanager
async def raw_client(
    server: Server, *, tls: ssl.SSLContext | None = None, tls_first: bool = False, hostname: str = "localhost"
) -> AsyncIterator[RawClient]:
    """Open a connection and read its INFO, upgrading to TLS if a context is given."""
    client = RawClient(await open_connection(server))
    try:
        if tls is not None and tls_first:
            await client.start_tls(tls, hostname=hostname)
        await client.read_initial_info()
        if tls is not None and not tls_first:
            await client.start_tls(tls, hostname=hostname)
        yield client
    finally:
        await client.aclose()
