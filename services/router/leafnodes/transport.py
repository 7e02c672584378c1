"""Transport to a hub: TCP, optional HTTP proxy, TLS and WebSocket, each with its own timeout.

Upgrades negotiated through INFO are driven by `connector`. `http_handshake` is imported on first use, because most
remotes need no HTTP.
"""

from __future__ import annotations

import base64
import os
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

import trio

from services.shared.config.options.leafnodes import RemoteOptions, RemoteProxyOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.config.urls.host_port import is_ip_address
from services.shared.config.urls.leafnodes import LeafUrl, parse_leaf_url
from services.shared.engine.layers import LEAF_MESSAGE_BYTES_MAX, WebsocketParams, WebsocketSession
from services.shared.net.layered_stream import LayeredStream
from services.shared.net.tls import ByteStream, TlsClient, TlsError, TlsHandshakeError, build_tls_client, send_all
from services.shared.net.tls_checks import ChecksFor, no_checks

if TYPE_CHECKING:
    from services.router.leafnodes.http_handshake import HttpExchange, HttpResponse

_READ_BYTES: Final = 4096
_PROXY_PORTS: Final = {"http": 80}


class DialError(Exception):
    """The connection to the hub could not be established."""


class HubTls:
    """TLS client for one remote. Certificate files are loaded on first use."""

    __slots__ = ("_checks", "_client", "_name", "_options")

    def __init__(self, remote: RemoteOptions, checks: ChecksFor = no_checks) -> None:
        self._options = remote.tls or TlsOptions()
        self._checks = checks("Leafnode", self._options)
        self._client: TlsClient | None = None
        hosts = (parse_leaf_url(text).host for text in remote.urls)
        self._name = next((host for host in hosts if not is_ip_address(host)), "")

    async def start_tls(self, stream: LayeredStream, url: LeafUrl, received: bytes = b"") -> None:
        """Run the TLS handshake. Raise DialError on failure."""
        try:
            if self._client is None:
                self._client = build_tls_client(self._options)
            # Discovered URLs use IP addresses, which certificates rarely list, so verify the configured host name.
            session = self._client.dial(self._name if self._name and is_ip_address(url.host) else url.host)
        except ValueError as error:
            raise DialError(f"TLS leafnode: {error}") from error
        try:
            with trio.move_on_after(self._options.timeout_ns / 1e9) as timeout:
                await stream.start_tls(session, received)
            if not timeout.cancelled_caught:
                await self._checks.after_handshake(session, accepted_by=None)
        except TlsHandshakeError as error:
            raise DialError(f"TLS leafnode handshake error: {error.reason}") from error
        if timeout.cancelled_caught:
            raise DialError("TLS leafnode handshake error: i/o timeout")


async def connect(remote: RemoteOptions, url: LeafUrl) -> tuple[trio.socket.SocketType, bytes]:
    """Connect directly or through the proxy. Return the socket and any bytes already read from the hub.

    Raise DialError on failure.
    """
    if not remote.proxy.url:
        return (await _dial(url.host, url.port, timeout_s=remote.dial_timeout_ns / 1e9)), b""
    proxy = remote.proxy
    parts = urlsplit(proxy.url)
    try:
        stream = await _dial(
            parts.hostname or "", parts.port or _PROXY_PORTS[parts.scheme], timeout_s=proxy.timeout_ns / 1e9
        )
    except DialError as error:
        raise DialError(f"failed to connect to proxy: {error}") from error
    try:
        with trio.move_on_after(proxy.timeout_ns / 1e9):
            return stream, await _open_tunnel(stream, proxy, url)
        raise DialError("failed to connect to proxy: i/o timeout")
    except BaseException:
        stream.close()
        raise


async def upgrade(stream: LayeredStream, remote: RemoteOptions, url: LeafUrl) -> bool:
    """Upgrade to WebSocket and return whether compression was negotiated. Raise DialError on failure."""
    from services.router.leafnodes.http_handshake import HttpError, upgrade_exchange, validate_upgrade

    key = base64.b64encode(os.urandom(16)).decode()
    compress, no_masking = remote.ws_compression, remote.ws_no_masking
    try:
        exchange = upgrade_exchange(url.address, path=url.path, key=key, compress=compress, no_masking=no_masking)
        with trio.move_on_after(remote.dial_timeout_ns / 1e9) as timeout:
            response = await _send_request(stream.transport, exchange)
            negotiated = validate_upgrade(response, key=key, compress=compress, no_masking=no_masking)
    except (HttpError, TlsError) as error:
        raise DialError(str(error)) from error
    except OSError as error:
        raise DialError(format_os_error(error)) from error
    if timeout.cancelled_caught:
        raise DialError("websocket handshake failed: i/o timeout")
    layer = WebsocketParams(
        compress=negotiated.compress,
        masked_input=False,
        frame_bytes_max=None,
        fragment_compressed=True,
        message_bytes_max=LEAF_MESSAGE_BYTES_MAX,
    )
    seed = None if negotiated.no_masking else int.from_bytes(os.urandom(8))
    stream.start_websocket(WebsocketSession(layer.native_options, mask_seed=seed), response.rest)
    return negotiated.compress


async def _dial(host: str, port: int, *, timeout_s: float) -> trio.socket.SocketType:
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        with trio.move_on_after(timeout_s):
            return (await trio.open_tcp_stream(host, port)).socket
    except OSError as error:
        raise DialError(f"dial tcp {address}: {format_os_error(error)}") from error
    raise DialError(f"dial tcp {address}: i/o timeout")


async def _open_tunnel(stream: ByteStream, proxy: RemoteProxyOptions, url: LeafUrl) -> bytes:
    from services.router.leafnodes.http_handshake import HttpError, tunnel_exchange

    parts = urlsplit(proxy.url)
    username, password = (
        proxy.username or unquote(parts.username or ""),
        proxy.password or unquote(parts.password or ""),
    )
    try:
        response = await _send_request(stream, tunnel_exchange(url.address, username=username, password=password))
    except HttpError as error:
        raise DialError(f"proxy CONNECT failed: {error}") from error
    except OSError as error:
        raise DialError(f"proxy CONNECT failed: {format_os_error(error)}") from error
    if response.status != 200:
        raise DialError(f"proxy CONNECT failed: {response.status_text}")
    return response.rest


async def _send_request(stream: ByteStream, exchange: HttpExchange) -> HttpResponse:
    """Send an HTTP request and read the response head. May raise HttpError, OSError or TlsError."""
    await send_all(stream, exchange.request)
    while True:
        response = exchange.receive(await stream.recv(_READ_BYTES))
        if response is not None:
            return response


def format_os_error(error: OSError) -> str:
    """Format the underlying cause of a socket error."""
    cause: BaseException | None = error.__cause__
    if isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    root = cause if isinstance(cause, OSError) else error
    text = os.strerror(root.errno) if root.errno is not None and root.errno > 0 else str(root)
    return f"connect: {text[:1].lower()}{text[1:]}" if isinstance(root, ConnectionRefusedError) else text
