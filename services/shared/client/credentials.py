"""Loads the secrets and certificates that connection settings refer to. No error repeats a secret."""

from __future__ import annotations

import base64
import os
import re
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.config.options.tls import TlsCertificate, TlsOptions
from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.identity.nkeys import KeyKind, decode_seed, find_decorated, public_key, sign
from natsfleet.shared.net.https import build_client_context
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.text_files import decode_trimmed_lines

_SEED: Final = re.compile(r"^S[A-Z2-7]{57}$", re.MULTILINE)
_JWT: Final = re.compile(r"^eyJ[\w-]+\.[\w-]+\.[\w-]+$", re.MULTILINE)


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """What a client presents in CONNECT."""

    user: str = ""
    password: str = ""
    token: str = ""
    jwt: str = ""
    seed: str = ""

    __repr__ = repr_without("password", "token", "jwt", "seed")

    def connect_fields(self, nonce: str) -> dict[str, str]:
        """Return the fields of CONNECT that are set."""
        fields = {"user": self.user, "pass": self.password, "auth_token": self.token, "jwt": self.jwt}
        if self.seed and nonce:
            fields["sig"] = base64.urlsafe_b64encode(sign(self.seed, nonce.encode())).rstrip(b"=").decode()
            fields["nkey"] = "" if self.jwt else public_key(self.seed)
        return {name: value for name, value in fields.items() if value}


def load_login(settings: ConnectionSettings, url_login: Sequence[str]) -> Login:
    """Read the credentials. Those in the URL replace a user, password or token of the settings."""
    match url_login:
        case [user, password]:
            token = ""
        case [token]:
            user = password = ""
        case _:
            user, password, token = settings.user, _resolve_text(settings.password), _resolve_text(settings.token)
            if user and not password:
                user, token = "", token or user
    jwt_place, seed_place = settings.creds or settings.user_jwt, settings.creds or settings.nkey or settings.user_seed
    return Login(
        user=user,
        password=password,
        token=token,
        jwt=_find(_JWT, jwt_place, "user JWT") if jwt_place else "",
        seed=_read_seed(seed_place) if seed_place else "",
    )


def renew_token(login: Login, settings: ConnectionSettings) -> Login:
    """Read a token's file again, because a token of an identity provider expires. A pipe can be read only once."""
    scheme, _, path = settings.token.partition("://")
    if login.token and scheme == "file" and os.path.isfile(_expand(path)):
        return msgspec.structs.replace(login, token=_resolve_text(settings.token) or login.token)
    return login


def parse_credentials(text: str) -> Login:
    """Read the text of a credentials file, or a user's nkey seed. Unlike a setting, it cannot name a file."""
    inline = f"{text}\n"
    return Login(jwt=_find(_JWT, inline, "user JWT") if "eyJ" in text else "", seed=_read_seed(inline))


def wants_tls(settings: ConnectionSettings) -> bool:
    """Return whether a TLS option is set, which rules out a connection without TLS."""
    return bool(settings.ca or settings.cert or settings.key or settings.tls_first)


def load_tls(settings: ConnectionSettings) -> ssl.SSLContext:
    """Build a context that trusts the given CA, or else the system's roots."""
    if settings.key and not settings.cert:
        raise CommandError("a client key needs its certificate as well")
    pair = TlsCertificate(cert_file=_expand(settings.cert), key_file=_expand(settings.key or settings.cert))
    try:
        context = build_client_context(
            TlsOptions(ca_file=_expand(settings.ca), certificates=(pair,) if settings.cert else ())
        )
    except (OSError, ValueError) as error:
        files = ", ".join(filter(None, (settings.ca, settings.cert, settings.key))) or "the system's roots"
        raise CommandError(f"cannot use {files} for TLS: {error}") from None
    if not settings.ca:
        context.load_default_certs()
    elif not context.cert_store_stats()["x509"]:
        raise CommandError(f"{settings.ca} holds no certificate")
    context.hostname_checks_common_name = True
    return context


def _expand(path: str) -> str:
    return path if os.path.exists(path) else os.path.expanduser(os.path.expandvars(path))


def _read_seed(place: str) -> str:
    seed = _find(_SEED, place, "nkey seed")
    try:
        decode_seed(seed, KeyKind.USER)
    except NkeyError as error:
        raise CommandError(f"{_describe(place)} holds no seed of a user: {error}") from None
    return seed


def _find(pattern: re.Pattern[str], place: str, label: str) -> str:
    text = _read(place)
    for candidate in (*find_decorated(text), text):
        if found := pattern.search(candidate):
            return found[0]
    raise CommandError(f"{_describe(place)} holds no {label}")


def _is_inline(place: str) -> bool:
    return "\n" in place or bool(_SEED.match(place) or _JWT.match(place))


def _describe(place: str) -> str:
    return "the given value" if _is_inline(place) or place.startswith("data:") else place


def _resolve_text(value: str) -> str:
    """A password or token is literal, unless it names a place in the way that a context does."""
    return _read(value).strip() if value.startswith(("file://", "env://", "data:;base64,", "op://")) else value


def _read(place: str) -> str:
    scheme, separator, rest = place.partition("://")
    try:
        if _is_inline(place):
            raw = os.fsencode(place)
        elif place.startswith("data:"):
            raw = base64.b64decode(place.partition(",")[2], validate=True)
        elif not separator or scheme == "file":
            raw = Path(_expand(rest or place)).read_bytes()
        elif scheme != "env":
            raise CommandError(f"natsfleet's commands cannot read a secret from {scheme}://; use a file or env://NAME")
        elif not (raw := os.fsencode(os.environ.get(rest, ""))):
            raise CommandError(f"the environment variable {rest} is not set")
        return decode_trimmed_lines(raw)
    except ValueError as error:
        raise CommandError(f"cannot read {_describe(place)}: {error}") from None
