"""Extract credentials from the cookies of a WebSocket upgrade request.

Configured cookies fill CONNECT fields that the client left empty. Values are not percent-decoded, and malformed pairs
are skipped.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from natsfleet.shared.telemetry.redaction import repr_without

if TYPE_CHECKING:
    from natsfleet.shared.config.options.listeners import WebsocketOptions

_NAME: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_VALUE: Final = re.compile(r"[\x20-\x7e]*")
_FORBIDDEN_IN_VALUES: Final = '";\\'


class CookieCredentials(Struct, frozen=True, kw_only=True):
    """Cookie values. A field is empty if its cookie is not configured or not present."""

    jwt: str = ""
    user: str = ""
    password: str = ""
    token: str = ""

    __repr__ = repr_without("jwt", "password", "token")


NO_CREDENTIALS: Final = CookieCredentials()


def cookie_credentials(options: WebsocketOptions, cookie_headers: Iterable[str]) -> CookieCredentials:
    """Extract the configured cookies from all Cookie headers. The last of any duplicates wins."""
    names = (options.jwt_cookie, options.user_cookie, options.pass_cookie, options.token_cookie)
    if not any(names):
        return NO_CREDENTIALS
    jar = _parse_cookies(cookie_headers)
    jwt, user, password, token = (jar.get(name, "") if name else "" for name in names)
    return CookieCredentials(jwt=jwt, user=user, password=password, token=token)


def _parse_cookies(cookie_headers: Iterable[str]) -> dict[str, str]:
    jar: dict[str, str] = {}
    for line in cookie_headers:
        for pair in line.split(";"):
            name, _, value = pair.strip().partition("=")
            name = name.strip()
            if len(value) > 1 and value[0] == value[-1] == '"':
                value = value[1:-1]
            if _NAME.fullmatch(name) and _is_value(value):
                jar[name] = value
    return jar


def _is_value(value: str) -> bool:
    return _VALUE.fullmatch(value) is not None and not any(character in value for character in _FORBIDDEN_IN_VALUES)
