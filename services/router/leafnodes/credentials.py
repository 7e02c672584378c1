"""Credentials for authenticating to a hub: URL user info, an nkey seed, or a creds file."""

from __future__ import annotations

import base64
import re
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.leafnodes.protocol import ConnectCredentials
from natsfleet.shared.config.urls import LeafUrl
from natsfleet.shared.identity.nkeys import find_decorated, public_key, sign
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.text_files import TextEncodingError, decode_trimmed_lines

_SEED: Final = re.compile(r"^\s*(S[OAU][A-Z2-7]+)", re.MULTILINE)


class MalformedCredentialsError(ValueError):
    """A creds file is malformed. The message never includes the secret."""


class Secret(Struct, frozen=True, kw_only=True):
    """An nkey seed and its optional user JWT."""

    seed: str
    jwt: str = ""

    __repr__ = repr_without("seed", "jwt")


def parse_credentials(raw: bytes, *, path: str) -> Secret:
    """Extract the JWT and seed from a creds file. Raise MalformedCredentialsError on failure."""
    try:
        blocks = list(find_decorated(decode_trimmed_lines(raw)))
    except TextEncodingError as error:
        raise MalformedCredentialsError(f'LeafNode Remote Credentials file "{path}" malformed: {error}') from None
    if len(blocks) < 2:
        raise MalformedCredentialsError(f'LeafNode Remote Credentials file "{path}" malformed')
    if not _SEED.match(blocks[1]):
        raise MalformedCredentialsError(f'LeafNode Remote Credentials file "{path}" has malformed seed')
    return Secret(jwt=blocks[0], seed=blocks[1])


def build_credentials(url: LeafUrl, secret: Secret | None, *, nonce: str) -> ConnectCredentials:
    """Build the authentication fields of CONNECT. Raise ValueError for an invalid seed."""
    user, password = url.user, url.password
    basic = ConnectCredentials(user=user, password=password or "", auth_token=user if user and password is None else "")
    if secret is None:
        return basic
    sig = base64.urlsafe_b64encode(sign(secret.seed, nonce.encode())).rstrip(b"=").decode()
    return replace(basic, nkey="" if secret.jwt else public_key(secret.seed), jwt=secret.jwt, sig=sig)
