"""The system events for a peer that OCSP rejects."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, TypeAlias

from msgspec import Struct

if TYPE_CHECKING:
    from services.router.ocsp.responses import CertificateInfo


class LinkInvalid(Struct, frozen=True, kw_only=True):
    """One certificate in the peer's chain failed its check."""

    TYPE: ClassVar[str] = "io.nats.server.advisory.v1.ocsp_peer_link_invalid"
    SUBJECT: ClassVar[str] = "OCSP.PEER.LINK.INVALID"

    link: CertificateInfo
    peer: CertificateInfo
    reason: str


class PeerRejected(Struct, frozen=True, kw_only=True):
    """The connection was closed."""

    TYPE: ClassVar[str] = "io.nats.server.advisory.v1.ocsp_peer_reject"
    SUBJECT: ClassVar[str] = "OCSP.PEER.CONN.REJECT"

    kind: str
    peer: CertificateInfo
    reason: str


OcspEvent: TypeAlias = LinkInvalid | PeerRejected
