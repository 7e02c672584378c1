"""A frame-level WebSocket client, usable as a byte stream for `RawClient` or frame by frame in framing tests.

As a stream, it sends each write as one masked binary frame, never replies to control frames, and records the close
frame. Every server frame is checked to be unmasked and well formed.
"""

from __future__ import annotations

import base64
import hashlib
import os
import ssl
import struct
import zlib
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

import trio

from tests.kit.raw_client import CHUNK_BYTES, EXPECT_TIMEOUT_S, RawClient, open_connection, open_tls
from tests.kit.servers import Server

ACCEPT_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
DEFLATE_TAIL = b"\x00\x00\xff\xff"
DEFLATE_OFFER = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"


class Opcode(IntEnum):
    """Frame opcodes from RFC 6455."""

    CONTINUATION = 0
    TEXT = 1
    BINARY = 2
    CLOSE = 8
    PING = 9
    PONG = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Frame:
    """A received frame. If `rsv1` is set, the payload is still compressed."""

    opcode: int
    payload: bytes
    fin: bool = True
    rsv1: bool = False
    masked: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpResponse:
    """The response to an upgrade request. Header names are lowercase, and repeated headers are joined with commas."""

    status: int
    headers: Mapping[str, str]
    body: bytes


def encode_frame(
    opcode: int, payload: bytes, *, fin: bool = True, rsv: int = 0, mask: bytes | None = b"\x0f\xf0\x55\xaa"
) -> bytes:
    """Encode a client frame. `rsv` is the three reserved bits (4 = compressed); `mask=None` leaves it unmasked."""
    first = (0x80 if fin else 0) | rsv << 4 | opcode
    mask_bit = 0x80 if mask is not None else 0
    if len(payload) < 126:
        head = struct.pack("!BB", first, mask_bit | len(payload))
    elif len(payload) < 65536:
        head = struct.pack("!BBH", first, mask_bit | 126, len(payload))
    else:
        head = struct.pack("!BBQ", first, mask_bit | 127, len(payload))
    if mask is None:
        return head + payload
    repeated = (mask * (len(payload) // 4 + 1))[: len(payload)]
    masked = (int.from_bytes(payload, "big") ^ int.from_bytes(repeated, "big")).to_bytes(len(payload), "big")
    return head + mask + masked


def deflate(payload: bytes) -> bytes:
    """Compress one message with permessage-deflate."""
    compressor = zlib.compressobj(wbits=-15)
    return (compressor.compress(payload) + compressor.flush(zlib.Z_SYNC_FLUSH)).removesuffix(DEFLATE_TAIL)


def inflate(payload: bytes) -> bytes:
    """Decompress one permessage-deflate message, without context takeover."""
    return zlib.decompressobj(wbits=-15).decompress(payload + DEFLATE_TAIL)


class WebSocketStream:
    """An upgraded connection. `close_payload` is the body of the server's close frame, once received."""

    def __init__(self, stream: Any, *, received: bytes = b"", compressed: bool = False, masking: bool = True) -> None:
        self.close_payload: bytes | None = None
        self.data_frames: list[Frame] = []
        self._stream = stream
        self._received = bytearray(received)
        self._compressed = compressed
        self._mask = b"\x0f\xf0\x55\xaa" if masking else None

    async def send_all(self, data: bytes) -> None:
        """Send data as one binary message, compressed if compression was negotiated."""
        if self._compressed:
            await self.send_frame(Opcode.BINARY, deflate(data), rsv=4)
        else:
            await self.send_frame(Opcode.BINARY, data)

    async def send_frame(self, opcode: int, payload: bytes = b"", *, fin: bool = True, rsv: int = 0) -> None:
        await self.send_bytes(encode_frame(opcode, payload, fin=fin, rsv=rsv, mask=self._mask))

    async def send_bytes(self, data: bytes) -> None:
        """Send raw bytes without framing. If the server has closed the connection, the next read reports it."""
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return the payload of the next data frame, or b"" on a close frame or EOF."""
        while True:
            frame = await self.next_frame()
            if frame is None:
                return b""
            if frame.opcode == Opcode.CLOSE:
                return b""
            if frame.opcode in (Opcode.PING, Opcode.PONG):
                raise AssertionError(f"unexpected control frame: {frame}")
            payload = inflate(frame.payload) if frame.rsv1 else frame.payload
            if payload:
                return payload

    async def next_frame(self) -> Frame | None:
        """Return the next frame from the server, or None at EOF."""
        head = await self._read(2)
        if head is None:
            return None
        first, second = head
        assert not first & 0x30, f"reserved bits set in a server frame: {first:#x}"
        size = second & 0x7F
        if size == 126:
            size = struct.unpack("!H", await self._read_exactly(2))[0]
        elif size == 127:
            size = struct.unpack("!Q", await self._read_exactly(8))[0]
        assert not second & 0x80, "the server masked a frame"
        frame = Frame(
            opcode=first & 0x0F, payload=await self._read_exactly(size), fin=bool(first & 0x80), rsv1=bool(first & 0x40)
        )
        if frame.opcode == Opcode.CLOSE:
            self.close_payload = frame.payload
        elif frame.opcode < Opcode.CLOSE:
            self.data_frames.append(frame)
        return frame

    async def expect_frame(self, opcode: int, payload: bytes) -> None:
        """Assert that the next frame has this opcode and payload."""
        with trio.fail_after(EXPECT_TIMEOUT_S):
            frame = await self.next_frame()
        assert frame is not None, f"expected frame {opcode} {payload!r}, got EOF"
        assert (frame.opcode, frame.payload) == (opcode, payload), f"expected {opcode} {payload!r}, got {frame}"

    async def expect_close(self, code: int | None, text: str = "") -> None:
        """Expect a close frame with this status code (None for an empty body), followed by EOF."""
        body = b"" if code is None else struct.pack("!H", code) + text.encode()
        await self.expect_frame(Opcode.CLOSE, body)
        await self.expect_eof()

    async def expect_eof(self) -> None:
        """Assert that the connection closes without another frame."""
        with trio.fail_after(EXPECT_TIMEOUT_S):
            frame = await self.next_frame()
        assert frame is None, f"expected EOF, got {frame}"

    async def aclose(self) -> None:
        """Close the underlying connection without sending a close frame."""
        await trio.aclose_forcefully(self._stream)

    async def _read(self, size: int) -> bytes | None:
        while len(self._received) < size:
            try:
                data = await self._stream.receive_some(CHUNK_BYTES)
            except (trio.BrokenResourceError, ssl.SSLError):  # treat a reset as EOF
                data = b""
            if not data:
                return None
            self._received += data
        chunk = bytes(self._received[:size])
        del self._received[:size]
        return chunk

    async def _read_exactly(self, size: int) -> bytes:
        chunk = await self._read(size)
        assert chunk is not None, "EOF in the middle of a frame"
        return chunk


class UpgradeRequest:
    """An upgrade request that is valid unless `method`, `path` or `headers` override it.

    A header set to None is removed.
    """

    def __init__(
        self, *, path: str = "/", method: str = "GET", headers: Mapping[str, str | None] | None = None
    ) -> None:
        self.method, self.path = method, path
        self.key = base64.b64encode(os.urandom(16)).decode()
        self.headers: dict[str, str | None] = {
            "Host": "localhost",
            "Upgrade": "websocket",
            "Connection": "Upgrade",
            "Sec-WebSocket-Key": self.key,
            "Sec-WebSocket-Version": "13",
            **(headers or {}),
        }

    def encode(self) -> bytes:
        lines = [f"{self.method} {self.path} HTTP/1.1"]
        lines += [f"{name}: {value}" for name, value in self.headers.items() if value is not None]
        return "\r\n".join([*lines, "", ""]).encode()

    def expected_accept(self) -> str:
        """Return the expected value of Sec-WebSocket-Accept."""
        return base64.b64encode(hashlib.sha1(self.key.encode() + ACCEPT_GUID).digest()).decode()


async def send_upgrade(stream: Any, request: UpgradeRequest) -> tuple[HttpResponse, bytes]:
    """Send an upgrade request. Return the response and any bytes received after its headers."""
    await stream.send_all(request.encode())
    received = bytearray()
    with trio.fail_after(EXPECT_TIMEOUT_S):
        while b"\r\n\r\n" not in received:
            data = await stream.receive_some(CHUNK_BYTES)
            assert data, f"EOF in the middle of the response: {bytes(received)!r}"
            received += data
    head, _, rest = bytes(received).partition(b"\r\n\r\n")
    status_line, *lines = head.decode().split("\r\n")
    headers: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(":")
        name = name.strip().lower()
        headers[name] = f"{headers[name]}, {value.strip()}" if name in headers else value.strip()
    status = int(status_line.split()[1])
    return HttpResponse(status=status, headers=headers, body=b"" if status == 101 else rest), rest


@asynccontextmanager
async def websocket_stream(
    server: Server,
    *,
    path: str = "/",
    headers: Mapping[str, str | None] | None = None,
    compressed: bool = False,
    masking: bool = True,
    tls: ssl.SSLContext | None = None,
) -> AsyncIterator[WebSocketStream]:
    """Open a WebSocket connection. If compression or no masking is requested, assert that the server agrees."""
    request_headers: dict[str, str | None] = dict(headers or {})
    if compressed:
        request_headers["Sec-WebSocket-Extensions"] = DEFLATE_OFFER
    if not masking:
        request_headers["Nats-No-Masking"] = "true"
    stream: Any = await open_connection(server, port=server.websocket_port)
    try:
        if tls is not None:
            stream = await open_tls(stream, tls)
        response, rest = await send_upgrade(stream, UpgradeRequest(path=path, headers=request_headers))
        assert response.status == 101, response
        if compressed:
            assert response.headers.get("sec-websocket-extensions") == DEFLATE_OFFER, response
        if not masking:
            assert response.headers.get("nats-no-masking") == "true", response
        yield WebSocketStream(stream, received=rest, compressed=compressed, masking=masking)
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 1):
            await trio.aclose_forcefully(stream)


@asynccontextmanager
async def websocket_client(server: Server, **options: Any) -> AsyncIterator[RawClient]:
    """Open a NATS connection over WebSocket and read its INFO. The client's `stream` is the `WebSocketStream`."""
    async with websocket_stream(server, **options) as stream:
        client = RawClient(stream)
        await client.read_initial_info()
        yield client
