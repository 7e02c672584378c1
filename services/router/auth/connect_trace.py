"""Redact secrets from CONNECT for the trace log, otherwise preserving the client's text.

Secret fields are redacted at any depth, regardless of case or escaping. If the input is not valid JSON, or a secret is
not a scalar, the output is truncated at the first possible secret.
"""

from __future__ import annotations

import re
from typing import Final

from natsfleet.router.auth.connect_options import looks_like_jwt
from natsfleet.router.auth.result import REDACTED
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

_STRING: Final = r'"(?:[^"\\]|\\.)*"'
_FIELD: Final = re.compile(rf'({_STRING})(?:(\s*:\s*)({_STRING}|[^\s,:"\[\]{{}}]+|[\[{{]))?', re.DOTALL)
_SECRETS: Final = frozenset(("sig", "proxy_sig", "nkey"))
_SECRET_HINT: Final = re.compile(r"pass|auth_token|sig|nkey|\\u", re.IGNORECASE)
"""Matches a possible secret field name in input that is not valid JSON."""


def redact_connect(arguments: bytes, *, hides_user: bool = False) -> str:
    """Return the CONNECT arguments with secrets redacted. Set `hides_user` if that field may hold a token."""
    text = arguments.decode(errors="replace")
    try:
        parse_json(arguments)
    except InvalidJsonError:
        match = _SECRET_HINT.search(text)
        return text if match is None else text[: match.end()] + REDACTED
    parts: list[str] = []
    end = 0
    for field in _FIELD.finditer(text):
        name, colon, value = field.groups()
        if colon is None:
            continue
        is_token = name.lower() == '"user"' and (hides_user or looks_like_jwt(value[1:]))
        if not is_token and not _is_secret(name):
            continue
        if value in ("{", "["):
            return "".join(parts) + text[end : field.start(3)] + REDACTED
        parts += text[end : field.start(3)], f'"{REDACTED}"' if value.startswith('"') else REDACTED
        end = field.end()
    return "".join(parts) + text[end:]


def _is_secret(name: str) -> bool:
    folded: str = parse_json(name.encode()).casefold()
    return "pass" in folded or "auth_token" in folded or folded in _SECRETS
