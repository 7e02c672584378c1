"""The join token. It has all that a site needs, so the site can also start before it has ever reached the hub."""

from __future__ import annotations

import base64
import binascii
import zlib
from typing import Final

import msgspec

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.config.urls import parse_leaf_url
from natsfleet.shared.system.enrolment import HubDetails
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.edge import find_name_error
from natsfleet.shared.wire.untrusted_json import decode_json
from natsfleet.tools.edge.site_cluster import Membership

PREFIX: Final = "nfj1."
"""The number is the version of the format."""
BYTES_MAX: Final = 1 << 20


class JoinToken(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    secret: str
    hub: HubDetails
    cluster: Membership | None = None

    __repr__ = repr_without("secret")

    @property
    def server_name(self) -> str:
        return self.name if self.cluster is None else self.cluster.server


def encode_token(token: JoinToken) -> str:
    return PREFIX + base64.urlsafe_b64encode(zlib.compress(msgspec.json.encode(token), 9)).decode().rstrip("=")


def decode_token(text: str) -> JoinToken:
    """Raise CommandError. A terminal or a mail program may have broken the token into lines."""
    text = "".join(text.split())
    if not text.startswith(PREFIX):
        raise CommandError(f"this is no join token of this release, which start with {PREFIX}")
    try:
        decompressor = zlib.decompressobj()
        data = decompressor.decompress(base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "=="), BYTES_MAX)
        token = decode_json(data, JoinToken, bytes_max=BYTES_MAX)
        urls = [parse_leaf_url(url) for url in token.hub.urls]
        has_valid_cluster = token.cluster is None or token.cluster.is_valid()
        if decompressor.eof and urls and has_valid_cluster and not find_name_error(token.name):
            return token
    except (binascii.Error, zlib.error, ValueError):
        pass
    raise CommandError("the join token is damaged or incomplete; copy it again")
