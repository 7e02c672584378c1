"""Opens one connection: name lookup, TCP, INFO, TLS and login."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import ExitStack
from typing import Final, NamedTuple, TypeAlias

import msgspec

from services.shared.client.credentials import Login
from services.shared.client.settings import Address
from services.shared.telemetry.release import PRODUCT, PRODUCT_VERSION
from services.shared.wire.untrusted_json import decode_json

LINE_BYTES_MAX: Final = 1 << 20
INFO_WAIT_S: Final = 4.0
"""A server that stays silent for this long may be waiting for a TLS handshake."""
ADDRESS_WAIT_S: Final = 4.0
"""How long one address of a name may take to accept the connection, if the name has others."""

Dial: TypeAlias = Callable[[], Awaitable[socket.socket]]


class HandshakeError(Exception):
    """The connection failed. The text names the cause."""


class _NoInfoError(HandshakeError):
    """The server accepted the connection and sent nothing."""


class ServerInfo(msgspec.Struct, frozen=True):
    """The fields of INFO that the tools use."""

    server_id: str = ""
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

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    info: ServerInfo
    tls: TlsPolicy


class Handshake:
    """One attempt to connect to one server. `dial` replaces the TCP connection to the address."""

    def __init__(self, address: Address, login: Login, tls: TlsPolicy, dial: Dial | None = None) -> None:
        self._dial = dial or self._dial_address
        self._address = address
        self._login = login
        self._tls = tls
        self._step = "connecting"

    async def run(self, *, timeout_s: float) -> Link:
        """Connect and log in, or raise HandshakeError. Credentials are sent only once TLS is settled."""
        try:
            async with asyncio.timeout(timeout_s):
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
        except (OSError, ValueError) as error:
            raise HandshakeError(f"{_describe(error)} while {self._step}") from None

    async def _connect(self) -> Link:
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(await self._dial())
            info = None if self._tls.comes_first else await self._read_plain_info(sock)
            if info is not None and self._tls.is_required and not (info.tls_required or info.tls_available):
                raise HandshakeError("TLS was asked for, but the server does not offer it; nothing was sent")
            tls = self._tls._replace(is_required=self._tls.is_required or info is None or info.tls_required)
            self._step = "starting TLS" + (" first, as the server sends no INFO" if info is None else "")
            reader, writer = await asyncio.open_connection(
                sock=sock,
                limit=LINE_BYTES_MAX,
                ssl=tls.load_context() if tls.is_required else None,
                server_hostname=self._address.tls_name if tls.is_required else None,
            )
            on_failure.pop_all()
            on_failure.callback(writer.transport.abort)
            if tls.is_required:
                # In TLS 1.3 a client learns only now that the server has refused its certificate.
                state = "accept the" if tls.has_certificate else "allow connections without a"
                self._step = f"logging in; check that the server does {state} client certificate"
            else:
                self._step = "logging in"
            info = info or _parse_info(await reader.readline())
            await self._log_in(reader, writer, info)
            on_failure.pop_all()
        return Link(reader, writer, info, tls)

    async def _dial_address(self) -> socket.socket:
        self._step = f"looking up {self._address.host}"
        targets = await _look_up(self._address)
        self._step = "connecting"
        while True:
            family, target = targets.pop(0)
            try:
                with ExitStack() as on_failure:
                    sock = on_failure.enter_context(socket.socket(family))
                    sock.setblocking(False)
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    async with asyncio.timeout(ADDRESS_WAIT_S if targets else None):
                        await asyncio.get_running_loop().sock_connect(sock, (target, self._address.port))
                    on_failure.pop_all()
                return sock
            except OSError:
                if not targets:
                    raise

    async def _read_plain_info(self, sock: socket.socket) -> ServerInfo:
        """Read from the socket itself, so that no plaintext can wait in a buffer when TLS starts."""
        self._step, received = "waiting for INFO", b""
        try:
            async with asyncio.timeout(INFO_WAIT_S):
                while b"\n" not in received and len(received) < LINE_BYTES_MAX:
                    if not (data := await asyncio.get_running_loop().sock_recv(sock, LINE_BYTES_MAX)):
                        break
                    received += data
        except (TimeoutError, ConnectionResetError):
            pass  # what has arrived tells the cause
        if not received:
            raise _NoInfoError("the server sends no INFO")
        line, _, rest = received.partition(b"\n")
        info = _parse_info(line)
        if rest:
            raise HandshakeError(describe_refusal(rest))
        return info

    async def _log_in(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, info: ServerInfo) -> None:
        options = {"verbose": False, "headers": True, "no_responders": True, "protocol": 1}
        names = {"name": PRODUCT, "lang": "python3", "version": PRODUCT_VERSION}
        fields = self._login.connect_fields(info.nonce)
        writer.write(f"CONNECT {json.dumps({**options, **names, **fields})}\r\nPING\r\n".encode())
        while not (line := await reader.readline()).startswith(b"PONG"):
            if not line:
                raise HandshakeError(f"the server closed the connection while {self._step}")
            if line.startswith(b"PING"):
                writer.write(b"PONG\r\n")
            elif not line.startswith((b"INFO", b"+OK")):
                hint = "check the credentials" if fields or self._tls.has_certificate else "no credentials were given"
                raise HandshakeError(describe_refusal(line) + (f"; {hint}" if b"Auth" in line else ""))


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


def _describe(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return f"TLS error ({(error.reason or type(error).__name__).lower().replace('_', ' ')})"
    if isinstance(error, socket.gaierror):
        return str(error.strerror)
    if isinstance(error, OSError):
        return os.strerror(error.errno).lower() if error.errno else "the server closed the connection"
    return str(error)


class _Target(NamedTuple):
    family: int
    ip: str


async def _look_up(address: Address) -> list[_Target]:
    """Use a daemon thread, because asyncio waits at exit for a lookup of its own that hangs."""
    result: Future[list[_Target]] = Future()
    result.set_running_or_notify_cancel()

    def look_up() -> None:
        try:
            found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
            result.set_result([_Target(family, str(target[0])) for family, _, _, _, target in found])
        except (OSError, ValueError) as error:
            result.set_exception(error)

    threading.Thread(target=look_up, daemon=True).start()
    return await asyncio.wrap_future(result)
