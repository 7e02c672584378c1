"""Opens one connection: name lookup, TCP, INFO, TLS and login."""

from __future__ import annotations

import json
import os
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Final, NamedTuple, TypeAlias

import anyio
import msgspec
from anyio.abc import ByteStream, SocketStream
from anyio.streams.buffered import BufferedByteStream
from anyio.streams.tls import TLSStream

from natsfleet.shared.client.connection import LINE_BYTES_MAX, STREAM_ERRORS, find_cause
from natsfleet.shared.client.credentials import Login
from natsfleet.shared.client.settings import Address
from natsfleet.shared.telemetry.release import PRODUCT, PRODUCT_VERSION
from natsfleet.shared.wire.untrusted_json import decode_json

INFO_WAIT_S: Final = 4.0
"""A server that stays silent for this long may be waiting for a TLS handshake."""
ADDRESS_WAIT_S: Final = 4.0
"""How long one address of a name may take to accept the connection, if the name has others."""

Dial: TypeAlias = Callable[[], Awaitable[ByteStream]]


class HandshakeError(Exception):
    """The connection failed. The text names the cause."""


class _NoInfoError(HandshakeError):
    """The server accepted the connection and sent nothing."""


class ServerInfo(msgspec.Struct, frozen=True):
    """The fields of INFO that the tools use."""

    server_id: str = ""
    go: str = ""
    """natsfleet puts its own name and version here."""
    client_id: int = 0
    auth_required: bool = False
    max_payload: int = 1 << 20
    tls_required: bool = False
    tls_available: bool = False
    tls_verify: bool = False
    nonce: str = ""
    jetstream: bool = False
    domain: str = ""
    cluster: str = ""
    connect_urls: list[str] | None = None


class TlsPolicy(NamedTuple):
    """Unless TLS `is_required`, it is used only if the server demands it."""

    load_context: Callable[[], ssl.SSLContext]
    is_required: bool
    comes_first: bool
    has_certificate: bool


class Link(NamedTuple):
    """A connection whose login the server has accepted. `tls` is the policy for further ones."""

    stream: BufferedByteStream
    info: ServerInfo
    tls: TlsPolicy


class Handshake:
    """One attempt to connect to one server. `dial` replaces the TCP connection to the address."""

    def __init__(self, address: Address, login: Login, tls: TlsPolicy, dial: Dial | None = None) -> None:
        self._dial = dial
        self._address = address
        self._login = login
        self._tls = tls
        self._step = "connecting"

    async def run(self, *, timeout_s: float) -> Link:
        """Connect and log in, or raise HandshakeError. Credentials are sent only once TLS is settled."""
        try:
            with anyio.fail_after(timeout_s):
                try:
                    return await self._connect()
                except _NoInfoError:
                    if self._tls.comes_first:
                        raise
                    self._tls = self._tls._replace(comes_first=True)
                    return await self._connect()
        except TimeoutError:
            raise HandshakeError(f"timed out after {timeout_s:.0f} s while {self._step}") from None
        except ssl.SSLCertVerificationError as error:
            raise HandshakeError(
                f"the server's certificate is not trusted: {error.verify_message}; check the host name and the CA"
            ) from None
        except (*STREAM_ERRORS, anyio.EndOfStream) as error:
            raise HandshakeError(f"{_describe(find_cause(error))} while {self._step}") from None

    async def _connect(self) -> Link:
        async with AsyncExitStack() as on_failure:
            transport = await self._open_transport()
            on_failure.push_async_callback(anyio.aclose_forcefully, transport)
            info = None if self._tls.comes_first else await self._read_plain_info(transport)
            if info is not None and self._tls.is_required and not (info.tls_required or info.tls_available):
                raise HandshakeError("TLS was asked for, but the server does not offer it; nothing was sent")
            tls = self._tls._replace(is_required=self._tls.is_required or info is None or info.tls_required)
            self._step = "starting TLS" + (" first, as the server sends no INFO" if info is None else "")
            if tls.is_required:
                transport = await TLSStream.wrap(
                    transport,
                    hostname=self._address.tls_name,
                    ssl_context=tls.load_context(),
                    standard_compatible=False,
                )
                # In TLS 1.3 a client learns only now that the server has refused its certificate.
                state = "accept the" if tls.has_certificate else "allow connections without a"
                self._step = f"logging in; check that the server does {state} client certificate"
            else:
                self._step = "logging in"
            stream = BufferedByteStream(transport)
            info = info or _parse_info(await read_line(stream))
            await self._log_in(stream, info)
            on_failure.pop_all()
        return Link(stream, info, tls)

    async def _open_transport(self) -> ByteStream:
        if self._dial is not None:
            return await self._dial()
        host, port = self._address.host, self._address.port
        self._step = f"looking up {host}"
        *others, last = [target[0] for *_, target in await anyio.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        self._step = "connecting"
        for ip in others:
            with suppress(OSError), anyio.move_on_after(ADDRESS_WAIT_S):
                return await anyio.connect_tcp(ip, port)
        return await anyio.connect_tcp(last, port)

    async def _read_plain_info(self, transport: ByteStream) -> ServerInfo:
        """Read without a buffer, so that no plaintext can wait in one when TLS starts."""
        self._step, received = "waiting for INFO", b""
        # After a timeout or the connection's end, what has arrived tells the cause.
        with suppress(anyio.EndOfStream, anyio.BrokenResourceError), anyio.move_on_after(INFO_WAIT_S):
            while b"\n" not in received and len(received) < LINE_BYTES_MAX:
                received += await transport.receive(LINE_BYTES_MAX)
        if not received:
            raise _NoInfoError("the server sends no INFO")
        line, _, rest = received.partition(b"\n")
        info = _parse_info(line)
        if rest:
            raise HandshakeError(describe_refusal(rest))
        return info

    async def _log_in(self, stream: BufferedByteStream, info: ServerInfo) -> None:
        options = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True, "protocol": 1}
        names = {"name": PRODUCT, "lang": "python3", "version": PRODUCT_VERSION}
        fields = self._login.connect_fields(info.nonce)
        await stream.send(f"CONNECT {json.dumps({**options, **names, **fields})}\r\nPING\r\n".encode())
        while not (line := await read_line(stream)).startswith(b"PONG"):
            if not line:
                raise HandshakeError(f"the server closed the connection while {self._step}")
            if line.startswith(b"PING"):
                await stream.send(b"PONG\r\n")
            elif not line.startswith((b"INFO", b"+OK")):
                hint = "check the credentials" if fields or self._tls.has_certificate else "no credentials were given"
                raise HandshakeError(describe_refusal(line) + (f"; {hint}" if b"Auth" in line else ""))


async def read_line(stream: BufferedByteStream) -> bytes:
    """Return a line with its end, or what is left once the server has closed the connection."""
    try:
        return await stream.receive_until(b"\n", LINE_BYTES_MAX) + b"\n"
    except anyio.IncompleteRead:
        return stream.buffer
    except anyio.DelimiterNotFound:
        raise ValueError(f"a line exceeds {LINE_BYTES_MAX} bytes") from None


async def wrap_socket(sock: socket.socket) -> ByteStream:
    """Take over a connected socket. It is closed if that fails."""
    try:
        return await SocketStream.from_socket(sock)
    except BaseException:
        sock.close()
        raise


def describe_refusal(line: bytes) -> str:
    """Return the text of an `-ERR` line, made safe for a terminal."""
    if not line.startswith(b"-ERR"):
        return "the server does not speak the NATS client protocol"
    text = line.splitlines()[0].removeprefix(b"-ERR").strip(b" '").decode(errors="replace")
    return text if text.isprintable() else ascii(text)


def _parse_info(line: bytes) -> ServerInfo:
    if not line.startswith(b"INFO "):
        raise HandshakeError(describe_refusal(line) if line else "the server closed the connection before its INFO")
    return decode_json(line.removeprefix(b"INFO "), ServerInfo)


def _describe(error: BaseException) -> str:
    if isinstance(error, ssl.SSLError):
        return f"TLS error ({(error.reason or type(error).__name__).lower().replace('_', ' ')})"
    if isinstance(error, socket.gaierror):
        return str(error.strerror)
    if isinstance(error, OSError):
        return os.strerror(error.errno).lower() if error.errno else "the server closed the connection"
    return str(error) or "the server closed the connection"
