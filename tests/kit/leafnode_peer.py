"""A scripted leafnode or hub."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from tests.kit.route_peer import EXPECT_TIMEOUT_S, RoutePeer
from tests.kit.servers import Server

VERSION = "2.15.1"
_LISTENING = re.compile(r"Listening for leafnode connections on \S*:(\d+)")


def leaf_port(server: Server) -> int:
    """Return the server's leafnode port, which is only available from its log."""
    found = _LISTENING.search(server.log_text())
    assert found, f"no leafnode port found in the log:\n{server.log_text()}"
    return int(found.group(1))


class LeafPeer(RoutePeer):
    """One leafnode connection.

    `connect_info` is the INFO sent in response to CONNECT, and `initial_interest` the lines after it.
    """

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__(stream)
        self.connect_info: dict[str, Any] = {}
        self.initial_interest: list[bytes] = []

    async def send_connect(self, **overrides: Any) -> None:
        connect = {"name": "raw", "version": VERSION, "headers": True} | overrides
        await self.send(f"CONNECT {json.dumps(connect)}\r\n".encode())

    async def join(self, name: str = "raw", **overrides: Any) -> None:  # type: ignore[override]
        """Send CONNECT, then read the hub's INFO and initial interest."""
        await self.send_connect(name=name, **overrides)
        line = await self.line()
        assert line.startswith(b"INFO "), line
        self.connect_info = json.loads(line[5:])
        self.initial_interest = await self.read_until_pong()


@asynccontextmanager
async def leaf_peer(server: Server) -> AsyncIterator[LeafPeer]:
    """Connect to the server's leafnode port and read its INFO."""
    async with await trio.open_tcp_stream("127.0.0.1", leaf_port(server)) as stream:
        peer = LeafPeer(stream)
        first_line = await peer.line()
        assert first_line.startswith(b"INFO "), first_line
        peer.info = json.loads(first_line[5:])
        yield peer


class FakeHub:
    """A fake hub. Its `port` can be put in a server's configuration before any connection is accepted."""

    def __init__(self, listener: trio.SocketListener) -> None:
        self._listener = listener
        self.port: int = listener.socket.getsockname()[1]

    async def accept(self, *, within_s: float = EXPECT_TIMEOUT_S) -> LeafPeer:
        """Accept the next connection without sending anything."""
        with trio.fail_after(within_s):
            return LeafPeer(await self._listener.accept())

    def encode_info(self, **overrides: Any) -> bytes:
        """Encode a hub's INFO line. Fields set to None are omitted."""
        info = {
            "server_id": "NHUB",
            "server_name": "rawhub",
            "version": VERSION,
            "proto": 3,
            "host": "127.0.0.1",
            "port": self.port,
            "headers": True,
            "auth_required": True,
            "max_payload": 1 << 20,
            "client_id": 7,
            "nonce": "AQe_dMwn0xg0k6I",
            "info_on_connect": True,
            "leafnode_urls": [f"127.0.0.1:{self.port}"],
        }
        return f"INFO {json.dumps({k: v for k, v in (info | overrides).items() if v is not None})}\r\n".encode()

    async def accept_and_handshake(
        self, *, first: dict[str, Any] | None = None, **overrides: Any
    ) -> tuple[LeafPeer, dict[str, Any]]:
        """Accept a leafnode and return the peer and its CONNECT options. `overrides` applies to the second INFO."""
        leaf = await self.accept()
        await leaf.send(self.encode_info(**(first or {})))
        line = await leaf.line()
        assert line.startswith(b"CONNECT "), line
        connect_info = {"connect_info": True, "remote_account": "$G", "nonce": None} | overrides
        await leaf.send(self.encode_info(**connect_info))
        return leaf, json.loads(line[8:])


@asynccontextmanager
async def fake_hub() -> AsyncIterator[FakeHub]:
    """Run a `FakeHub` on a free port."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listeners[0] as listener:
        yield FakeHub(listener)
