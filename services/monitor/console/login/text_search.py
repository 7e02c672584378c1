"""Finds a typed or pasted text in a payload."""

from __future__ import annotations

import re
from typing import Final

_JSON_START: Final = re.compile(rb"\s*[{\[]")
_JSON_PUNCTUATION: Final = re.compile(rb'[{}\[\],:"]')
_WHITE_SPACE: Final = b" \t\r\n"


def contains_text(payload: bytes, text: str) -> bool:
    """Ignore the case of ASCII letters. In a piece of JSON, also ignore the white space, which the page changes."""
    wanted = text.encode().lower()
    lowered = payload.lower()
    if wanted in lowered:
        return True
    if not _JSON_START.match(payload):
        return False
    if not _JSON_PUNCTUATION.search(wanted):
        return wanted.strip() in lowered
    return wanted.translate(None, _WHITE_SPACE) in lowered.translate(None, _WHITE_SPACE)
