"""TLS configuration, handshakes and streams on trio.

A failed handshake sends the peer an alert and raises with nats-server's message. A completed session can be handed over
to the engine with its socket. The caller handles timeouts, closing and the order of INFO and TLS.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final, Literal, Protocol, TypeAlias

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.engine.certificates import CertificatePair
from natsfleet.shared.engine.native import NotTlsError, TlsClient, TlsError, TlsServer, TlsSession, spki_sha256
from natsfleet.shared.net.handshake_batches import handshake_batches
from natsfleet.shared.net.tls_files import load_pairs, load_roots

if TYPE_CHECKING:
    from natsfleet.shared.config.options.tls import TlsOptions
    from natsfleet.shared.engine.native import TlsServer, TlsSession

LinkKind: TypeAlias = Literal["Client", "Router", "Gateway", "Leafnode"]
"""A kind of connection, as nats-server names it in logs and events."""
UNPINNED_TEXT: Final = "a reload has removed the certificate from pinned_certs during the handshake"
HANDSHAKE_RECORD: Final = 0x16
"""First byte of a TLS client's first record."""
READ_BYTES: Final = 16_384
"""Large enough for a client's whole handshake flight."""


class HandshakeChecks(Protocol):
    """The steps for the connections of one `tls` block. Each raises TlsHandshakeError to reject the connection."""

    async def before_accept(self, server: TlsServer) -> None:
        """Give `server` current staples. This may take as long as the TLS timeout."""

    async def after_handshake(self, session: TlsSession, *, accepted_by: TlsServer | None) -> None:
        """Check the peer's certificates, with a timeout of its own. `accepted_by` is None for an outbound session."""


ChecksFor: TypeAlias = "Callable[[LinkKind, TlsOptions], HandshakeChecks]"


class _NoChecks:
    async def before_accept(self, server: TlsServer) -> None:
        return

    async def after_handshake(self, session: TlsSession, *, accepted_by: TlsServer | None) -> None:
        return


NO_CHECKS: Final[HandshakeChecks] = _NoChecks()


def no_checks(kind: LinkKind, tls: TlsOptions) -> HandshakeChecks:
    """The `ChecksFor` of a configuration that is only being validated."""
    return NO_CHECKS


def matches_pins(certificate_der: bytes | None, pins: Collection[str]) -> bool:
    """Return whether the pins allow a peer's certificate. An empty list allows every peer."""
    return not pins or (certificate_der is not None and (spki_sha256(certificate_der) or b"").hex() in pins)


class ByteStream(Protocol):
    """A connected trio socket or an equivalent."""

    def recv(self, bufsize: int, /) -> Awaitable[bytes]:
        """Receive data, or b"" at EOF."""

    def send(self, data: bytes, /) -> Awaitable[int]:
        """Send part of `data` and return the number of bytes sent."""


class TlsHandshakeError(Exception):
    """The TLS handshake failed. `notable` is False if the peer was not speaking TLS at all."""

    def __init__(self, reason: str, *, notable: bool = True, is_disconnect: bool = False) -> None:
        super().__init__(f"TLS handshake error: {reason}")
        self.reason = reason
        self.notable = notable
        self.is_disconnect = is_disconnect


def _load_certificates(options: TlsOptions) -> list[CertificatePair]:
    return [CertificatePair(pair.chain, pair.key) for pair in load_pairs(options)]


def build_tls_server(options: TlsOptions) -> TlsServer:
    """Build a server configuration. Raise ValueError if the files or settings are unusable."""
    verify = options.verify or options.verify_and_map
    return TlsServer(
        certificates=_load_certificates(options),
        roots=load_roots(options) if verify or options.verify_if_given or options.ca_file else [],
        system_roots=not options.ca_file,
        verify=verify,
        verify_if_given=options.verify_if_given,
        min_version=options.min_version,
        cipher_suites=options.cipher_suites,
        curves=options.curve_preferences,
        pinned_certs=options.pinned_certs,
    )


def build_tls_client(options: TlsOptions) -> TlsClient:
    """Build a client configuration.

    The client presents its certificate on request, and verifies the server unless `insecure` is set.
    """
    return TlsClient(
        certificates=_load_certificates(options),
        roots=load_roots(options) if not options.insecure or options.ca_file else [],
        system_roots=not options.ca_file,
        insecure=options.insecure,
        min_version=options.min_version,
        cipher_suites=options.cipher_suites,
        curves=options.curve_preferences,
        pinned_certs=options.pinned_certs,
    )


async def tls_handshake(
    stream: ByteStream,
    session: TlsSession,
    received: bytes = b"",
    *,
    is_urgent: bool = False,
    has_hung_up: Callable[[], bool] = lambda: False,
) -> None:
    """Run either side of the handshake; `received` is input already read. Raise TlsHandshakeError on failure.

    Application data that follows the handshake stays buffered in the session. The key exchange goes before those of
    clients if it `is_urgent`, and is left out for a client that `has_hung_up` when its turn comes.
    """

    def exchange_keys() -> None:
        if not session.is_client and received[0] == HANDSHAKE_RECORD and has_hung_up():
            raise TlsHandshakeError("EOF", is_disconnect=True)
        session.receive(received)

    try:
        while True:
            if received and session.version:
                session.receive(received)
            elif received:  # The first flight causes the key exchange.
                await handshake_batches().run(exchange_keys, is_urgent=is_urgent)
            await send_all(stream, session.take_output())  # A client session starts by sending ClientHello.
            if not session.handshaking:
                return
            received = await stream.recv(READ_BYTES)
            if not received:
                raise TlsHandshakeError("unexpected EOF" if session.mid_record else "EOF", is_disconnect=True)
    except OSError as error:
        raise TlsHandshakeError((error.strerror or str(error)).lower(), is_disconnect=True) from error
    except TlsError as error:
        try:
            await send_all(stream, session.take_output())
        except OSError:
            pass  # The peer disconnected before the alert was sent.
        raise TlsHandshakeError(str(error), notable=not isinstance(error, NotTlsError)) from error


async def send_all(stream: ByteStream, data: bytes) -> None:
    while data:
        data = data[await stream.send(data) :]


class SecureStream:
    """A socket-like TLS stream for traffic before the handover, such as a WebSocket upgrade."""

    __slots__ = ("_session", "_stream")

    def __init__(self, stream: ByteStream, session: TlsSession) -> None:
        self._stream = stream
        self._session = session

    async def recv(self, bufsize: int, /) -> bytes:
        """Return up to `bufsize` bytes of plaintext, or b"" at EOF. Raise TlsError on a protocol violation."""
        while not (plain := self._session.read_plain()):
            if self._session.peer_closed:
                return b""
            received = await self._stream.recv(READ_BYTES)
            if not received:
                return b""
            self._session.receive(received)
            await send_all(self._stream, self._session.take_output())
        plain, rest = plain[:bufsize], plain[bufsize:]
        self.unread(rest)
        return plain

    async def send(self, data: bytes, /) -> int:
        """Encrypt and send all of `data`."""
        self._session.write_plain(data)
        await send_all(self._stream, self._session.take_output())
        return len(data)

    def unread(self, data: bytes) -> None:
        """Push `data` back to the front of the input buffer."""
        if data:
            self._session.unread_plain(data)
