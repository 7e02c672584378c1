"""What shows a hub who we are: user and password of the URL, an nkey, or credentials (reference: wire protocol 4.3)."""

from __future__ import annotations

import base64
import re
from typing import Final

from msgspec import Struct

from services.router.leafs.leaf_lines import Proof
from services.shared.config.leaf_urls import LeafUrl
from services.shared.identity.nkeys import public_key, sign
from services.shared.telemetry.redaction import repr_without

_BLOCK: Final = re.compile(r"\s*[^\n]*-{3,}[^\n]*-{3,}\r?\n([\w\-.=]+)\r?\n[^\n]*-{3,}[^\n]*-{3,}(?:\r?\n|$)")
_SEED: Final = re.compile(r"^\s*(S[OAU][A-Z2-7]+)", re.MULTILINE)


class MalformedProofError(ValueError):
    """A file with a secret is not what it should be; the text says how, without the secret."""


class Secret(Struct, frozen=True, kw_only=True):
    """A seed, and the JWT that it belongs to if there is one."""

    seed: str
    jwt: str = ""

    __repr__ = repr_without("seed", "jwt")


def read_credentials(text: str, *, path: str) -> Secret:
    """The JWT and the seed of a credentials file; raises MalformedProofError."""
    blocks = _BLOCK.findall(text)
    if len(blocks) < 2:
        raise MalformedProofError(f'LeafNode Remote Credentials file "{path}" malformed')
    if not _SEED.match(blocks[1]):
        raise MalformedProofError(f'LeafNode Remote Credentials file "{path}" has malformed seed')
    return Secret(jwt=blocks[0], seed=blocks[1])


def prove(url: LeafUrl, secret: Secret | None, *, nonce: str) -> Proof:
    """The members of CONNECT; raises ValueError for a seed that is none."""
    user, password = url.user, url.password
    members = Proof(user=user, password=password or "", auth_token=user if user and password is None else "")
    if secret is None:
        return members
    sig = base64.urlsafe_b64encode(sign(secret.seed, nonce.encode())).rstrip(b"=").decode()
    return Proof(
        user=members.user,
        password=members.password,
        auth_token=members.auth_token,
        nkey="" if secret.jwt else public_key(secret.seed),
        jwt=secret.jwt,
        sig=sig,
    )
