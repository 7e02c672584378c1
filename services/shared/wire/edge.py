"""The names and subjects of enrolled edge sites (docs/design/identity.md#edge-sites)."""

from __future__ import annotations

import re
from typing import Final

SITE_USER: Final = "$EDGE"
"""The user in the CONNECT of an enrolled site. Its password is the secret of its join token."""
MIRROR_API: Final = "$JS.EDGE.API"
"""The API prefix under which a site's mirrors ask for their consumers. The hub's router serves it."""
RECORDS_STREAM: Final = "$EDGE_sites"
RECORDS_PREFIX: Final = "$EDGE_SITES."
INBOX_PREFIX: Final = "$EDGE_INBOX."
NAME_CHARS_MAX: Final = 64

_NAME: Final = re.compile(rf"[A-Za-z0-9][\w-]{{0,{NAME_CHARS_MAX - 1}}}", re.ASCII)
_RESERVED: Final = ("ACK", "API", "EDGE", "EVENT", "FC", "M", "S", "SNAPSHOT")
"""A site's name is its JetStream domain, and these tokens have another meaning after `$JS.`."""


def is_name(text: str) -> bool:
    """Return whether a text has the form of the name of a site, or of one of its servers."""
    return _NAME.fullmatch(text) is not None


def find_name_error(name: str) -> str | None:
    """Return why a text cannot name a site."""
    if not is_name(name):
        return (
            f"the name of a site has 1 to {NAME_CHARS_MAX} letters, digits, - and _, and starts with a letter or digit"
        )
    return f"JetStream reserves the name {name}" if name in _RESERVED else None


def format_upward_prefix(site: str) -> str:
    """Return the deliver prefix of the hub's sources."""
    return f"$EDGE.{site}.up"


def parse_upward_prefix(prefix: str) -> str:
    """Return the site that has this deliver prefix, or an empty string."""
    site = prefix.removeprefix("$EDGE.").removesuffix(".up")
    return site if format_upward_prefix(site) == prefix else ""


def format_downward_prefix(site: str) -> str:
    """Return the deliver prefix of the site's mirrors."""
    return f"$EDGE.{site}.down"


def format_site_reply_prefix(site: str) -> str:
    """Return what the engine puts before the reply subjects that it gets from the site."""
    return f"$EDGE.{site}.reply"


def format_hub_reply_prefix(site: str) -> str:
    """Return what the engine puts before the reply subjects that it sends to the site."""
    return f"$EDGE.{site}.hub"


def format_mirror_consumer(site: str, place: int = 1) -> str:
    """Return the name of one of the consumers that the site may have on a stream that it mirrors."""
    return f"EDGE_{site}" if place == 1 else f"EDGE{place}_{site}"


def format_command_consumer(site: str) -> str:
    """Return the name of the hub's consumer in which the site's commands wait."""
    return f"SITE_{site}"


def format_command_delivery(site: str) -> str:
    """Return the deliver subject of that consumer."""
    return f"{format_downward_prefix(site)}.commands"
