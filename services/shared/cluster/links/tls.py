"""TLS between servers."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.cluster.certificate_auth import CertificateAuth
from natsfleet.shared.cluster.links.dial import LinkError
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.urls import is_ip_address
from natsfleet.shared.engine.native import TlsClient, TlsError, TlsServer, TlsSession
from natsfleet.shared.identity.certificates import parse_certificate
from natsfleet.shared.identity.errors import CertificateError
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.net.tls import (
    NO_CHECKS,
    HandshakeChecks,
    TlsHandshakeError,
    build_tls_client,
    build_tls_server,
    matches_pins,
)


class LinkTlsError(LinkError):
    """The TLS handshake with another server failed."""


class LinkTls(Struct, frozen=True, kw_only=True):
    """The TLS settings of one `kind` of link. `server` and `client` are None without TLS.

    `hosts` are those of the configured URLs. `cert_auth`, if set, replaces password authentication.
    """

    kind: str = ""
    server: TlsServer | None = None
    client: TlsClient | None = None
    timeout_s: float = 0.0
    cert_auth: CertificateAuth | None = None
    hosts: tuple[str, ...] = ()
    checks: HandshakeChecks = NO_CHECKS
    pinned_certs: tuple[str, ...] = ()

    def still_allows(self, session: TlsSession | None) -> bool:
        """Return whether the pins allow a session whose handshake began before a reload."""
        return session is None or matches_pins(session.peer_certificate_der, self.pinned_certs)

    def authorize_certificate(self, session: TlsSession | None) -> bool | None:
        """Return whether the peer's certificate is authorized, or None if certificate authentication is off."""
        if self.cert_auth is None:
            return None
        der = session.peer_certificate_der if session is not None else None
        try:
            return der is not None and self.cert_auth.authorizes(parse_certificate(der))
        except CertificateError:
            return False

    async def accept(self, stream: LayeredStream) -> None:
        """Secure an inbound connection if TLS is configured. Raise LinkTlsError on failure."""
        if self.server is not None:
            await self._secure(stream, self.server.accept(), b"")

    async def connect(self, stream: LayeredStream, host: str, received: bytes = b"") -> None:
        """Secure a connection to `host` if TLS is configured. `received` is input that has been read already.

        Gossip carries IP addresses, which certificates rarely include. The server at an address may therefore also
        have a certificate for one of the configured names. Raise LinkTlsError on failure.
        """
        if self.client is None:
            return
        names = [name for name in self.hosts if not is_ip_address(name)] if is_ip_address(host) else []
        first, *others = (*names, host)
        try:
            session = self.client.dial(first, others)
        except (TlsError, ValueError) as error:
            raise LinkTlsError(f"TLS {self.kind}: {error}") from error
        await self._secure(stream, session, received)

    async def _secure(self, stream: LayeredStream, session: TlsSession, received: bytes) -> None:
        server = None if session.is_client else self.server
        try:
            with trio.move_on_after(stream.step_timeout_s(self.timeout_s)) as staples:
                if server is not None:
                    await self.checks.before_accept(server)
            if staples.cancelled_caught:
                raise TlsHandshakeError("i/o timeout")
            with stream.step_limit(self.timeout_s) as limit:
                await stream.start_tls(session, received)
            if limit.scope.cancelled_caught:
                raise TlsHandshakeError("i/o timeout")
            await self.checks.after_handshake(session, accepted_by=server)
        except TlsHandshakeError as error:
            raise LinkTlsError(f"TLS {self.kind} handshake error: {error.reason}") from error


def build_mutual_tls(
    tls: TlsOptions, *, kind: str, hosts: Sequence[str], user: str, checks: Callable[[TlsOptions], HandshakeChecks]
) -> LinkTls:
    """Build the settings of routes or gateways, which always verify both sides. Raise ValueError for unusable files."""
    tls = replace(tls, verify=True)
    cert_auth = CertificateAuth(
        user=user if tls.verify_and_map else "", hosts=tuple(hosts) if tls.check_known_urls else ()
    )
    return LinkTls(
        kind=kind,
        server=build_tls_server(tls),
        client=build_tls_client(tls),
        timeout_s=tls.timeout_ns / 1e9,
        hosts=tuple(hosts),
        cert_auth=cert_auth if tls.verify_and_map or tls.check_known_urls else None,
        checks=checks(tls),
        pinned_certs=tls.pinned_certs,
    )
