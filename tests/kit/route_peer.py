"""A scripted cluster peer that speaks the route protocol."""

from __future__ import annotations

import itertools
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from tests.kit.s2 import IDENTIFIER, StreamReader, encode_uncompressed
from tests.kit.servers import Server

EXPECT_TIMEOUT_S = 5.0
CHUNK_BYTES = 65_536
_PEER_IDS = itertools.count()


class RoutePeer:
    """One inbound or outbound route connection. `info` is the server's first INFO."""

    MESSAGES: tuple[bytes, ...] = (b"RMSG ", b"HMSG ", b"LMSG ")
    INTEREST: tuple[bytes, ...] = (b"RS+ ", b"RS- ", b"LS+ ", b"LS- ")

    def __init__(self, stream: trio.SocketStream | trio.SSLStream[trio.SocketStream]) -> None:
        self._stream = stream
        self.answers_pings = True
        self.pings = 0
        self._received = b""
        self._identifier = b""
        self.server_id = f"PEER{next(_PEER_IDS)}"
        self.decompressor = StreamReader()
        self.info: dict[str, Any] = {}

    async def send(self, data: bytes) -> None:
        """Send bytes, S2-framed if compression is on. If the connection is closed, the next read reports it."""
        await self.send_raw(encode_uncompressed(data, identifier=self._identifier) if self._identifier else data)

    async def send_raw(self, data: bytes) -> None:
        """Send bytes, bypassing compression."""
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass

    def enable_compression(self, *, identifier: bytes = IDENTIFIER) -> None:
        """Switch both directions to S2. Outgoing data is sent as uncompressed chunks."""
        self._identifier = identifier

    async def negotiate(self, compression: str | None) -> None:
        """Send CONNECT and an uncompressed INFO that offers this compression mode. None omits the field."""
        await self.send(b'CONNECT {"cluster":"C"}\r\n')
        await self.announce(**({"compression": compression} if compression else {}))

    async def announce(self, **info_fields: Any) -> None:
        """Send an INFO with this peer's unique server ID."""
        info = {"server_id": self.server_id, "cluster": "C"} | info_fields
        await self.send(b"INFO " + json.dumps(info).encode() + b"\r\n")

    async def handshake(self, **info_fields: Any) -> None:
        """Send CONNECT and INFO with a unique server ID, and wait until the server accepts the route."""
        await self.send(b'CONNECT {"cluster":"C"}\r\n')
        await self.announce(**info_fields)
        await self.send(b"PING\r\n")
        while (line := await self.line()) != b"PONG":
            assert line and not line.startswith(b"-ERR"), line

    async def join(self, server_id: str, *, cluster: str = "C", **info_fields: Any) -> None:
        """Send a minimal handshake as `server_id` and wait until the server accepts the route."""
        await self.send_handshake(server_id, cluster=cluster, **info_fields)
        assert await self.is_accepted(), "the server closed the connection"

    async def send_handshake(self, server_id: str, *, cluster: str = "C", **info_fields: Any) -> None:
        """Send CONNECT and INFO without waiting for a response."""
        connect = json.dumps({"name": server_id, "cluster": cluster, "headers": True})
        info = json.dumps({"server_id": server_id, "cluster": cluster, "headers": True} | info_fields)
        await self.send(f"CONNECT {connect}\r\nINFO {info}\r\n".encode())

    async def is_accepted(self) -> bool:
        """Return whether the server answers a PING instead of closing the connection."""
        await self.send(b"PING\r\n")
        while (line := await self.line()) not in (b"PONG", b""):
            pass
        return line == b"PONG"

    async def line(self) -> bytes:
        """Return the next line without CRLF, or b"" at EOF.

        PINGs are skipped, and answered if `answers_pings` is set.
        """
        while True:
            with trio.fail_after(EXPECT_TIMEOUT_S):
                while b"\n" not in self._received:
                    if not await self._receive():
                        return b""
            line, _, self._received = self._received.partition(b"\n")
            line = line.removesuffix(b"\r")
            if line.upper() != b"PING":
                return line
            self.pings += 1
            if self.answers_pings:
                await self.send(b"PONG\r\n")

    async def message(self) -> tuple[bytes, bytes]:
        """Skip to the next message and return its control line and payload."""
        while not (line := await self.line()).startswith(self.MESSAGES):
            assert line, "the server closed the connection"
        size = int(line.rpartition(b" ")[2])
        with trio.fail_after(EXPECT_TIMEOUT_S):
            while len(self._received) < size + 2:
                assert await self._receive(), "the server closed the connection"
        payload, self._received = self._received[:size], self._received[size + 2 :]
        return line, payload

    async def interest(self, token: bytes) -> bytes:
        """Skip to the next interest update that contains `token` and return it."""
        while True:
            line = await self.line()
            assert line, "the server closed the connection"
            if line.startswith(self.INTEREST) and token in line.split():
                return line

    async def read_until_pong(self) -> list[bytes]:
        """Send PING and return all lines received before the PONG."""
        await self.send(b"PING\r\n")
        lines = []
        while (line := await self.line()) not in (b"PONG", b""):
            lines.append(line)
        return lines

    async def read_until_closed(self) -> list[bytes]:
        """Return all lines received until the server closes the connection."""
        lines = []
        while line := await self.line():
            lines.append(line)
        return lines

    async def info_line(self) -> dict[str, Any]:
        """Skip to the next INFO and return its fields."""
        while line := await self.line():
            if line.startswith(b"INFO "):
                info_fields: dict[str, Any] = json.loads(line[5:])
                return info_fields
        raise AssertionError("the server closed the connection")

    async def message_in(self, account: bytes) -> tuple[bytes, bytes]:
        """Skip to the next message in `account` and return it."""
        while (message := await self.message())[0].split()[1] != account:
            pass
        return message

    async def read_gateway_info(self, gateway: str) -> dict[str, Any]:
        """Skip to the next INFO about `gateway` and return its fields."""
        while (info := await self.info_line()).get("gateway") != gateway:
            pass
        return info

    async def receives_data(self, *, within_s: float) -> bool:
        """Return whether any data arrives within the timeout."""
        with trio.move_on_after(within_s):
            return bool(self._received) or await self._receive()
        return False

    async def expect_bytes(self) -> bytes:
        """Return the next bytes unparsed, failing on timeout."""
        with trio.fail_after(EXPECT_TIMEOUT_S):
            return bytes(await self._stream.receive_some(CHUNK_BYTES))

    async def close(self) -> None:
        await self._stream.aclose()

    async def receive_raw(self, max_bytes: int) -> bytes:
        """Return up to `max_bytes` unparsed bytes, or b"" at EOF."""
        try:
            return bytes(await self._stream.receive_some(max_bytes))
        except trio.BrokenResourceError:  # treat a reset as EOF
            return b""

    async def _receive(self) -> bool:
        try:
            data = await self._stream.receive_some(CHUNK_BYTES)
        except trio.BrokenResourceError:  # treat a reset as EOF
            data = b""
        self._received += self.decompressor.read(data) if self._identifier else data
        return bool(data)


@asynccontextmanager
async def route_peer(server: Server, *, tls: ssl.SSLContext | None = None) -> AsyncIterator[RoutePeer]:
    """Connect to the server's route port, over TLS if a context is given, and read its INFO."""
    async with await trio.open_tcp_stream("127.0.0.1", server.port("cluster")) as plain:
        stream = plain if tls is None else trio.SSLStream(plain, tls, server_hostname="localhost")
        peer = RoutePeer(stream)
        first_line = await peer.line()
        assert first_line.startswith(b"INFO "), first_line
        peer.info = json.loads(first_line[5:])
        yield peer


class FakeRouteListener:
    """The route port of a fake server, which sends `info_fields` in its INFO."""

    def __init__(self, listener: trio.SocketListener, info_fields: dict[str, Any]) -> None:
        self._listener = listener
        self._info_fields = info_fields
        self._open: list[RoutePeer] = []

    @property
    def port(self) -> int:
        """The listening port."""
        port: int = self._listener.socket.getsockname()[1]
        return port

    async def next(self, *, answers_pings: bool = True, within_s: float = EXPECT_TIMEOUT_S) -> RoutePeer:
        """Accept the next connection and read its CONNECT and INFO.

        Complete the handshake unless `answers_pings` is false.
        """
        peer = await self.accept(within_s=within_s)
        peer.answers_pings = answers_pings
        while not (line := await peer.line()).startswith(b"INFO "):
            assert line.startswith(b"CONNECT "), line
        peer.info = json.loads(line[5:])
        if answers_pings:
            # Send PONG up front: the test may not be reading when the PING arrives, or the server may delay it.
            await peer.send(b"PONG\r\n")
        return peer

    async def accept(self, *, within_s: float = EXPECT_TIMEOUT_S) -> RoutePeer:
        """Accept the next connection and send it INFO."""
        with trio.fail_after(within_s):
            peer = RoutePeer(await self._listener.accept())
        self._open.append(peer)
        await peer.send(f"INFO {json.dumps(self._info_fields)}\r\n".encode())
        return peer

    async def accept_all_within(self, seconds: float, *, answers_pings: bool = True) -> list[RoutePeer]:
        """Accept connections for the given time and return them."""
        peers: list[RoutePeer] = []
        with trio.move_on_after(seconds):
            while True:
                peers.append(await self.next(answers_pings=answers_pings))
        return peers

    async def close(self) -> None:
        """Close the listener and all accepted connections."""
        for peer in self._open:
            await peer.close()
        await self._listener.aclose()


@asynccontextmanager
async def fake_route_listener(
    server_id: str, *, cluster: str = "C", **info_fields: Any
) -> AsyncIterator[FakeRouteListener]:
    """Run a `FakeRouteListener` on a free port."""
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    defaults = {"server_id": server_id, "cluster": cluster, "headers": True, "host": "127.0.0.1"}
    defaults["port"] = listener.socket.getsockname()[1]
    fake = FakeRouteListener(listener, defaults | info_fields)
    try:
        yield fake
    finally:
        with trio.CancelScope(shield=True):
            await fake.close()
