"""Reads the header in which the server names the publisher of a message."""

from __future__ import annotations

from typing import Final
from urllib.parse import parse_qsl

from msgspec import Struct

from natsfleet.shared.client.redrive.letters import StoredMessage

PUBLISHER_HEADER: Final = "Natsfleet-Publisher"
STAMP_CHARS_MAX: Final = 16_384


class Publisher(Struct, frozen=True, omit_defaults=True):
    """`issuer` is the user's identity provider, and `site` the edge site through which the message came.

    `via` is `leafnode` if it came over another leafnode connection, whose login `user` then is.
    """

    account: str
    user: str = ""
    issuer: str = ""
    site: str = ""
    via: str = ""

    def matches(self, text: str) -> bool:
        """Return whether the user or the site contains the text, whatever its case."""
        return any(text.casefold() in each.casefold() for each in (self.user, self.site))


def find_publisher(stored: StoredMessage) -> Publisher | None:
    """Return None unless the message has one such header, in the form that the server writes."""
    stamps = [each.value for each in stored.headers if each.name == PUBLISHER_HEADER]
    if len(stamps) != 1 or len(stamps[0]) > STAMP_CHARS_MAX:
        return None
    pairs = parse_qsl(stamps[0].encode(errors="surrogateescape").decode(errors="replace"))
    fields = dict(pairs)
    if "account" not in fields or len(fields) < len(pairs):
        return None
    return Publisher(**{name: fields.get(name, "") for name in Publisher.__struct_fields__})
