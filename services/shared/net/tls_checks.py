"""The steps around a TLS handshake that may have to wait for an OCSP responder. The router implements them."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Literal, Protocol, TypeAlias

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions
    from services.shared.engine.native import TlsServer, TlsSession

LinkKind: TypeAlias = Literal["Client", "Router", "Gateway", "Leafnode"]
"""A kind of connection, as nats-server names it in logs and events."""


class HandshakeChecks(Protocol):
    """The steps for the connections of one `tls` block. Each raises TlsHandshakeError to reject the connection."""

    async def before_accept(self, server: TlsServer) -> None:
        """Give `server` current staples. This counts towards the TLS timeout."""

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
