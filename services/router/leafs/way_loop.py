"""The way to a hub: TCP, through a proxy where there is one, TLS, WebSocket (reference: wire protocol 4.4, 4.13).

What the hub's INFO asks for comes later (`remote_loop`). Each part has a time limit of its own.
"""

from __future__ import annotations

import base64
import os
from typing import Final
from urllib.parse import unquote, urlsplit

import trio

from services.router.leafs.http_answer import (
    Answer,
    AnswerReader,
    BadAnswerError,
    judge_upgrade,
    tunnel_request,
    upgrade_request,
)
from services.shared.config.addresses import is_ip_address
from services.shared.config.leaf_urls import LeafUrl, parse_leaf_url
from services.shared.config.options.leafnodes import RemoteOptions, RemoteProxyOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.engine.layers import LEAF_MESSAGE_BYTES_MAX, WebsocketLayer, WebsocketSession
from services.shared.runtime.layered_stream import LayeredStream
from services.shared.runtime.tls import (
    ByteStream,
    TlsClient,
    TlsError,
    TlsHandshakeError,
    build_tls_client,
    send_all,
)

_READ_BYTES: Final = 4096
_PROXY_PORTS: Final = {"http": 80}


class NoWayError(Exception):
    """The hub was not reached; the text says why."""


class HubTls:
    """TLS towards the hubs of one remote. The files are read when they are needed first."""

    __slots__ = ("_client", "_name", "_options")

    def __init__(self, remote: RemoteOptions) -> None:
        self._options = remote.tls or TlsOptions()
        self._client: TlsClient | None = None
        hosts = (parse_leaf_url(text).host for text in remote.urls)
        self._name = next((host for host in hosts if not is_ip_address(host)), "")

    async def secure(self, stream: LayeredStream, url: LeafUrl, received: bytes = b"") -> None:
        """Puts TLS over a connection; raises NoWayError."""
        try:
            if self._client is None:
                self._client = build_tls_client(self._options)
            # Hubs tell of each other by addresses, which certificates seldom have.
            session = self._client.dial(self._name if self._name and is_ip_address(url.host) else url.host)
        except ValueError as error:
            raise NoWayError(f"TLS leafnode: {error}") from error
        try:
            with trio.move_on_after(self._options.timeout_ns / 1e9) as limit:
                await stream.secure(session, received)
        except TlsHandshakeError as error:
            raise NoWayError(f"TLS leafnode handshake error: {error.reason}") from error
        if limit.cancelled_caught:
            raise NoWayError("TLS leafnode handshake error: i/o timeout")


async def connect(remote: RemoteOptions, url: LeafUrl) -> tuple[trio.socket.SocketType, bytes]:
    """A TCP connection to the hub, or a tunnel through the proxy, with what the hub said behind its opening.

    Raises NoWayError.
    """
    if not remote.proxy.url:
        return (await _dial(url.host, url.port, within_s=remote.dial_timeout_ns / 1e9)), b""
    proxy = remote.proxy
    parts = urlsplit(proxy.url)
    try:
        stream = await _dial(
            parts.hostname or "", parts.port or _PROXY_PORTS[parts.scheme], within_s=proxy.timeout_ns / 1e9
        )  # fmt: skip
    except NoWayError as error:
        raise NoWayError(f"failed to connect to proxy: {error}") from error
    try:
        with trio.move_on_after(proxy.timeout_ns / 1e9):
            return stream, await _tunnel(stream, proxy, url)
        raise NoWayError("failed to connect to proxy: i/o timeout")
    except BaseException:
        stream.close()
        raise


async def upgrade(stream: LayeredStream, remote: RemoteOptions, url: LeafUrl) -> bool:
    """Puts WebSocket over a connection; returns whether it compresses. Raises NoWayError."""
    key = base64.b64encode(os.urandom(16)).decode()
    compress, no_masking = remote.ws_compression, remote.ws_no_masking
    request = upgrade_request(url.address, path=url.path, key=key, compress=compress, no_masking=no_masking)
    try:
        with trio.move_on_after(remote.dial_timeout_ns / 1e9) as limit:
            answer = await _ask(stream.bytes_below, request)
            agreed = judge_upgrade(answer, key=key, compress=compress, no_masking=no_masking)
    except (BadAnswerError, TlsError) as error:
        raise NoWayError(str(error)) from error
    except OSError as error:
        raise NoWayError(os_text(error)) from error
    if limit.cancelled_caught:
        raise NoWayError("websocket handshake failed: i/o timeout")
    layer = WebsocketLayer(
        compress=agreed.compress, masked_input=False, frame_bytes_max=None, fragment_compressed=True,
        message_bytes_max=LEAF_MESSAGE_BYTES_MAX,
    )  # fmt: skip
    seed = None if agreed.no_masking else int.from_bytes(os.urandom(8))
    stream.frame(WebsocketSession(layer.agreed, mask_seed=seed), answer.rest)
    return agreed.compress


async def _dial(host: str, port: int, *, within_s: float) -> trio.socket.SocketType:
    shown = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    try:
        with trio.move_on_after(within_s):
            return (await trio.open_tcp_stream(host, port)).socket
    except OSError as error:
        raise NoWayError(f"dial tcp {shown}: {os_text(error)}") from error
    raise NoWayError(f"dial tcp {shown}: i/o timeout")


async def _tunnel(stream: ByteStream, proxy: RemoteProxyOptions, url: LeafUrl) -> bytes:
    parts = urlsplit(proxy.url)
    username, password = (
        proxy.username or unquote(parts.username or ""),
        proxy.password or unquote(parts.password or ""),
    )
    try:
        answer = await _ask(stream, tunnel_request(url.address, username=username, password=password))
    except BadAnswerError as error:
        raise NoWayError(f"proxy CONNECT failed: {error}") from error
    except OSError as error:
        raise NoWayError(f"proxy CONNECT failed: {os_text(error)}") from error
    if answer.status != 200:
        raise NoWayError(f"proxy CONNECT failed: {answer.shown}")
    return answer.rest


async def _ask(stream: ByteStream, request: bytes) -> Answer:
    """The head of the answer. What a hub says behind it is in `rest`. Raises BadAnswerError, OSError, TlsError."""
    await send_all(stream, request)
    reader = AnswerReader()
    while True:
        data = await stream.recv(_READ_BYTES)
        if not data:
            raise BadAnswerError("the connection was closed before there was an answer")
        answer = reader.receive(data)
        if answer is not None:
            return answer


def os_text(error: OSError) -> str:
    """What the system says of a connection that failed."""
    cause: BaseException | None = error.__cause__
    if isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    shown = cause if isinstance(cause, OSError) else error
    text = os.strerror(shown.errno) if shown.errno is not None and shown.errno > 0 else str(shown)
    return f"connect: {text[:1].lower()}{text[1:]}" if isinstance(shown, ConnectionRefusedError) else text
