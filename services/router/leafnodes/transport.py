"""The layers between TCP and a hub's INFO: an optional HTTP proxy, TLS and WebSocket, each with its own timeout.

Upgrades negotiated through INFO are driven by `connector`. `http_handshake` is imported on first use, because most
remotes need no HTTP.
"""

from __future__ import annotations

import base64
import os
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from natsfleet.shared.cluster.links.dial import LinkError, format_socket_error
from natsfleet.shared.cluster.links.tls import LinkTls
from natsfleet.shared.config.options.leafnodes import RemoteOptions, RemoteProxyOptions
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.urls import LeafUrl, parse_leaf_url
from natsfleet.shared.engine.handover import WsOptions
from natsfleet.shared.engine.layers import LEAF_MESSAGE_BYTES_MAX
from natsfleet.shared.engine.native import TlsError, WebsocketSession
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.net.tls import ByteStream, HandshakeChecks, build_tls_client, send_all

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.http_handshake import HttpExchange, HttpResponse

_READ_BYTES: Final = 4096
_PROXY_PORTS: Final = {"http": 80}


def build_hub_tls(remote: RemoteOptions, checks: HandshakeChecks) -> LinkTls:
    """Load a remote's TLS settings. Raise LinkError if its files are unusable."""
    options = remote.tls or TlsOptions()
    try:
        client = build_tls_client(options)
    except ValueError as error:
        raise LinkError(f"TLS leafnode: {error}") from error
    hosts = tuple(parse_leaf_url(text).host for text in remote.urls)
    return LinkTls(kind="leafnode", client=client, timeout_s=options.timeout_ns / 1e9, hosts=hosts, checks=checks)


class FirstHop(NamedTuple):
    """Where the TCP connection goes, and the time that it may take."""

    host: str
    port: int
    timeout_s: float


def first_hop(remote: RemoteOptions, url: LeafUrl) -> FirstHop:
    """Return the proxy if the remote has one, and otherwise the hub."""
    if not remote.proxy.url:
        return FirstHop(url.host, url.port, remote.dial_timeout_ns / 1e9)
    parts = urlsplit(remote.proxy.url)
    return FirstHop(parts.hostname or "", parts.port or _PROXY_PORTS[parts.scheme], remote.proxy.timeout_ns / 1e9)


async def upgrade(stream: LayeredStream, remote: RemoteOptions, url: LeafUrl) -> bool:
    """Upgrade to WebSocket and return whether compression was negotiated. Raise LinkError on failure."""
    from natsfleet.router.leafnodes.http_handshake import HttpError, upgrade_exchange, validate_upgrade

    key = base64.b64encode(os.urandom(16)).decode()
    compress, no_masking = remote.ws_compression, remote.ws_no_masking
    try:
        exchange = upgrade_exchange(url.address, path=url.path, key=key, compress=compress, no_masking=no_masking)
        with stream.step_limit(remote.dial_timeout_ns / 1e9) as limit:
            response = await _send_request(stream.transport, exchange)
            negotiated = validate_upgrade(response, key=key, compress=compress, no_masking=no_masking)
    except (HttpError, TlsError) as error:
        raise LinkError(str(error)) from error
    except OSError as error:
        raise LinkError(format_socket_error(error)) from error
    if limit.scope.cancelled_caught:
        raise LinkError("websocket handshake failed: i/o timeout")
    layer = WsOptions(
        compress=negotiated.compress,
        masked_input=False,
        binary_only=False,
        frame_bytes_max=None,
        fragment_compressed=True,
        message_bytes_max=LEAF_MESSAGE_BYTES_MAX,
    )
    seed = None if negotiated.no_masking else int.from_bytes(os.urandom(8))
    stream.start_websocket(WebsocketSession(layer, mask_seed=seed), response.rest)
    return negotiated.compress


async def open_tunnel(stream: LayeredStream, proxy: RemoteProxyOptions, url: LeafUrl) -> bytes:
    """Have the proxy connect to the hub. Return any bytes already read from the hub, or raise LinkError."""
    from natsfleet.router.leafnodes.http_handshake import HttpError, tunnel_exchange

    parts = urlsplit(proxy.url)
    username, password = (
        proxy.username or unquote(parts.username or ""),
        proxy.password or unquote(parts.password or ""),
    )
    try:
        exchange = tunnel_exchange(url.address, username=username, password=password)
        with stream.step_limit(proxy.timeout_ns / 1e9) as limit:
            response = await _send_request(stream.transport, exchange)
    except HttpError as error:
        raise LinkError(f"proxy CONNECT failed: {error}") from error
    except OSError as error:
        raise LinkError(f"proxy CONNECT failed: {format_socket_error(error)}") from error
    if limit.scope.cancelled_caught:
        raise LinkError("failed to connect to proxy: i/o timeout")
    if response.status != 200:
        raise LinkError(f"proxy CONNECT failed: {response.status_text}")
    return response.rest


async def _send_request(stream: ByteStream, exchange: HttpExchange) -> HttpResponse:
    """Send an HTTP request and read the response head. May raise HttpError, OSError or TlsError."""
    await send_all(stream, exchange.request)
    while True:
        response = exchange.receive(await stream.recv(_READ_BYTES))
        if response is not None:
            return response
