"""Sans-IO state machine that orders INFO, the PROXY header and the TLS handshake.

Only the wait for a ClientHello repeats, once after a PROXY header, so every connection reaches HANDSHAKE or PLAINTEXT.
`tls_handshake` performs the I/O.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from msgspec import Struct

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.net.tls import HANDSHAKE_RECORD


class Step(Enum):
    """The next action in connection setup."""

    SEND_INFO = "send INFO in clear"
    AWAIT_CLIENT_HELLO = "wait for first bytes, before INFO"
    AWAIT_CHOICE = "wait for first bytes, after INFO"
    READ_PROXY_HEADER = "read the PROXY header, which precedes whatever the client itself sends"
    HANDSHAKE = "do the TLS handshake"
    PLAINTEXT = "go on without TLS"


class TlsMode(Struct, frozen=True, kw_only=True):
    """A listener's TLS negotiation mode.

    If `handshake_first_ns` is None, INFO is sent first. Zero requires TLS first. A positive value waits that long for a
    ClientHello, then falls back to INFO first. `plaintext_allowed` makes TLS optional after INFO. `proxied` allows a
    PROXY header.
    """

    handshake_first_ns: int | None = None
    plaintext_allowed: bool = False
    proxied: bool = False


TLS_FIRST: Final = TlsMode(handshake_first_ns=0)
"""TLS before any protocol data, as on the WebSocket listener."""


class Progress(Struct, frozen=True, kw_only=True):
    """The steps completed so far and the unconsumed input."""

    info_sent: bool = False
    proxy_header_read: bool = False
    waited_for_hello: bool = False
    waited_for_choice: bool = False
    received: bytes = b""


def tls_mode(tls: TlsOptions, *, allow_non_tls: bool, proxied: bool) -> TlsMode:
    """Build the mode from a listener's TLS options."""
    return TlsMode(handshake_first_ns=tls.handshake_first_delay_ns, plaintext_allowed=allow_non_tls, proxied=proxied)


def next_step(mode: TlsMode, progress: Progress) -> Step:
    """Return the next action for a connection."""
    if progress.info_sent:
        return _after_info(mode, progress)
    if mode.handshake_first_ns is None:
        return Step.SEND_INFO
    if mode.handshake_first_ns == 0 or progress.received:
        # No need to inspect the bytes: only a TLS-first client sends data before INFO.
        return Step.READ_PROXY_HEADER if mode.proxied and not progress.proxy_header_read else Step.HANDSHAKE
    return Step.SEND_INFO if progress.waited_for_hello else Step.AWAIT_CLIENT_HELLO


def _after_info(mode: TlsMode, progress: Progress) -> Step:
    if mode.proxied and not progress.proxy_header_read:
        return Step.READ_PROXY_HEADER
    if not mode.plaintext_allowed:
        return Step.HANDSHAKE
    if progress.received:
        return Step.HANDSHAKE if progress.received[0] == HANDSHAKE_RECORD else Step.PLAINTEXT
    return Step.PLAINTEXT if progress.waited_for_choice else Step.AWAIT_CHOICE
