"""A scripted remote gateway, for inbound and outbound connections."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from tests.kit.eventually import eventually
from tests.kit.route_peer import RoutePeer
from tests.kit.servers import Server

_LISTENING = re.compile(r"Listening for gateways connections on \S+:(\d+)")
ACCEPT_TIMEOUT_S = 10.0


def gateway_config(
    *, name: str = "GA", remotes: dict[str, int] | None = None, more: str = "", listen: str = "127.0.0.1:-1"
) -> str:
    """Return a `gateway` block that listens on a free port. `remotes` maps each remote cluster to one gateway port."""
    entries = [f'{{name: {other}, url: "nats://127.0.0.1:{port}"}}' for other, port in (remotes or {}).items()]
    return f'gateway {{ name: {name}, listen: "{listen}", gateways: [{", ".join(entries)}]\n{more} }}\n'


async def gateway_port(server: Server) -> int:
    """Return the server's gateway port, which is only available from its log."""

    async def is_logged() -> bool:
        return _LISTENING.search(server.log_text()) is not None

    await eventually(is_logged)
    found = _LISTENING.search(server.log_text())
    assert found is not None
    return int(found[1])


class GatewayPeer(RoutePeer):
    """One gateway connection. `info` is the server's INFO."""

    async def announce(self, server_id: str, *, gateway: str = "GZ", **info_fields: Any) -> None:
        """Send CONNECT and INFO as a server of another cluster."""
        info = {"server_id": server_id, "server_name": server_id, "gateway": gateway, "headers": True} | info_fields
        await self.send(b'CONNECT {"gateway":"%s"}\r\n' % gateway.encode() + info_line(**info))

    async def send_gateway_info(self, **info_fields: Any) -> None:
        """Send an INFO with the given fields."""
        await self.send(info_line(**info_fields))

    async def send_command(self, number: int, account: str, *, gateway: str = "GB") -> None:
        """Send an INFO with a gateway command for an account."""
        await self.send_gateway_info(
            gateway=gateway, gateway_cmd=number, gateway_cmd_payload=b64encode(account.encode()).decode()
        )

    async def read_line_without_timeout(self) -> bytes:
        """Return the next line, or b"" at EOF. PINGs are returned and not answered."""
        while b"\n" not in self._received:
            if not await self._receive():
                return b""
        line, _, self._received = self._received.partition(b"\n")
        return line.removesuffix(b"\r")

    async def read_account_interest(self, account: str) -> list[bytes]:
        """Read the interest sent for an account on a new connection, from the start command to the end command."""
        payload = b64encode(account.encode()).decode()
        lines: list[bytes] = []
        while line := await self.line():
            if line.startswith(b"INFO "):
                info = json.loads(line[5:])
                if info.get("gateway_cmd_payload") == payload:
                    lines.append(b"CMD %d" % info["gateway_cmd"])
            elif line.split()[1] == account.encode():
                lines.append(line)
            if lines[-1:] == [b"CMD 3"]:
                return lines
        raise AssertionError(f"the server closed the connection after {lines}")


def info_line(**info_fields: Any) -> bytes:
    """Encode an INFO line."""
    return f"INFO {json.dumps(info_fields)}\r\n".encode()


@asynccontextmanager
async def gateway_peer(server: Server) -> AsyncIterator[GatewayPeer]:
    """Connect to the server's gateway port and read its INFO."""
    async with await trio.open_tcp_stream("127.0.0.1", await gateway_port(server)) as stream:
        peer = GatewayPeer(stream)
        peer.info = await peer.info_line()
        yield peer


class FakeGateway:
    """A fake remote cluster that accepts gateway connections on `port`."""

    def __init__(self, listener: trio.SocketListener) -> None:
        self._listener = listener
        self.port: int = listener.socket.getsockname()[1]

    @asynccontextmanager
    async def accept(self) -> AsyncIterator[GatewayPeer]:
        """Accept the next connection without sending anything."""
        with trio.fail_after(ACCEPT_TIMEOUT_S):
            stream = await self._listener.accept()
        async with stream:
            yield GatewayPeer(stream)

    @asynccontextmanager
    async def accept_and_sync(self, *, gateway: str = "GB", **info_fields: Any) -> AsyncIterator[GatewayPeer]:
        """Accept the next connection as the cluster's only server, complete the handshake and sync with PING/PONG."""
        async with self.accept_and_handshake(gateway=gateway, **info_fields) as peer:
            await peer.read_until_pong()
            yield peer

    @asynccontextmanager
    async def accept_and_handshake(self, *, gateway: str = "GB", **info_fields: Any) -> AsyncIterator[GatewayPeer]:
        """Accept the next connection and complete the handshake, leaving anything after the server's INFO unread."""
        async with self.accept() as peer:
            await peer.send_gateway_info(
                server_id=f"{gateway}1", server_name=f"{gateway}1", gateway=gateway, headers=True, **info_fields
            )
            assert (await peer.line()).startswith(b"CONNECT ")
            peer.info = await peer.info_line()
            yield peer


@asynccontextmanager
async def fake_gateway() -> AsyncIterator[FakeGateway]:
    """Run a `FakeGateway` on a free port."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listeners[0] as listener:
        yield FakeGateway(listener)
