"""Lets the certificates that `ssl` verifies expire by the cluster's time, which OpenSSL cannot be given.

The check is part of the handshake, so a server with an expired certificate gets no request and no credentials.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

from natsfleet.shared.linux.process import read_uptime_ns
from natsfleet.shared.wire.times import SECOND_NS


class _ClusterClock:
    offset_ns: int | None = None
    """The cluster's time minus the uptime, while the cluster overrules the node's clock."""


_CLOCK: Final = _ClusterClock()


def read_chain_end_s(session: ssl.SSLObject | ssl.SSLSocket) -> int:
    """Return the Unix time at which the first certificate of a peer's verified chain expires, or 0 if it has none."""
    if session.context.verify_mode == ssl.CERT_NONE:
        return 0
    # The public method, which Python has from 3.13 on, omits the decoded fields.
    connection: Any = session
    chain = connection._sslobj.get_verified_chain() or ()
    return min((_parse_time_s(each.get_info()["notAfter"]) for each in chain), default=0)


def _parse_time_s(text: str) -> int:
    return int(datetime.strptime(text, "%b %d %H:%M:%S %Y GMT").replace(tzinfo=UTC).timestamp())


def _check_server(session: ssl.SSLObject | ssl.SSLSocket) -> None:
    offset_ns = _CLOCK.offset_ns
    if offset_ns is None or session.server_side:
        return
    if 0 < read_chain_end_s(session) * SECOND_NS < read_uptime_ns() + offset_ns:
        raise ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "the certificate has expired by the cluster's time")


class _CheckedObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        super().do_handshake()
        _check_server(self)


class _CheckedSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _check_server(self)


def set_https_time(time_ns: int) -> None:
    """Set the present time for all HTTPS clients of this process. 0 leaves them with the system's time alone."""
    _CLOCK.offset_ns = time_ns - read_uptime_ns() if time_ns else None
    # These defaults also reach the contexts that libraries create themselves.
    ssl.SSLContext.sslobject_class = _CheckedObject
    ssl.SSLContext.sslsocket_class = _CheckedSocket


def hear_https_time(payload: bytes) -> None:
    """Take the time from a message of the router."""
    with suppress(ValueError):
        set_https_time(int(payload))
