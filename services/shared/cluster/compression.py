"""Compression negotiation for routes and leafnodes.

Each server sends its mode in INFO. Both must agree to compress, but each picks its own level.
"""

from __future__ import annotations

from typing import Final

from natsfleet.shared.wire.quote import quote

NOT_SUPPORTED: Final = "not supported"
OFF: Final = "off"
ACCEPT: Final = "accept"
AUTO: Final = "s2_auto"
FAST: Final = "s2_fast"
UNCOMPRESSED: Final = "s2_uncompressed"
BETTER: Final = "s2_better"
BEST: Final = "s2_best"

_NONE: Final = ("", NOT_SUPPORTED, OFF)
_S2_MODES: Final = (AUTO, UNCOMPRESSED, FAST, BETTER, BEST)


class UnknownCompressionError(ValueError):
    """The peer sent an unknown mode. The message is the quoted mode."""


def negotiate_mode(local: str, remote: str) -> str:
    """Return the local mode to use, or an empty string for no compression. `remote` comes from the peer's INFO.

    Raise UnknownCompressionError for an unknown remote mode, unless compression is disabled locally.
    """
    remote = remote.lower()
    if local in _NONE or remote in _NONE:
        return ""
    if remote == ACCEPT:
        return "" if local == ACCEPT else local
    if remote not in _S2_MODES:
        raise UnknownCompressionError(quote(remote))
    if local != ACCEPT:
        return local
    return FAST if remote == AUTO else remote


def reported_mode(chosen: str, *, local: str, remote: str) -> str:
    """Return the negotiated mode as reported in INFO and monitoring."""
    return chosen or (NOT_SUPPORTED if NOT_SUPPORTED in (local, remote.lower()) or not remote else OFF)


def is_s2_mode(mode: str) -> bool:
    return mode in _S2_MODES


def needs_reconnect(current: str, configured: str) -> bool:
    """Return whether reloading to the `configured` mode requires a new connection.

    `current` is the connection's `reported_mode`. No reconnect is needed to change the level, or if the peer does not
    support compression.
    """
    if current in (NOT_SUPPORTED, configured):
        return False
    return current == OFF or configured not in _S2_MODES
