"""Refuses a misspelt placeholder, which would otherwise become a part of a subject or a name."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from natsfleet.shared.config.declared_json import SITE_PLACEHOLDER
from natsfleet.shared.config.schema.rules import Entry
from natsfleet.shared.wire.quote import quote

_FREE_TEXT: Final = ("description", "metadata")
"""These fields may have braces of their own, as in JSON."""
_CALL: Final = r"\{+\s*[\w-]+\s*\(\s*\)\s*\}*"
_BARE_CALL: Final = r"\b(?:site|domain)\(\)\}*"
_IN_FREE_TEXT: Final = re.compile(rf"{_CALL}|\{{\{{\s*(?:site|domain)\b[^}}]*\}}*", re.IGNORECASE)
_IN_NAME: Final = re.compile(rf"{_CALL}|{_BARE_CALL}|\{{\{{[^}}]*\}}*|\w*\}}\}}|\{{domain\}}", re.IGNORECASE)
_IN_TEMPLATE_TEXT: Final = re.compile(rf"{_IN_FREE_TEXT.pattern}|\{{site\}}", re.IGNORECASE)
_IN_TEMPLATE_NAME: Final = re.compile(rf"{_BARE_CALL}|\{{+[^}}]*\}}*|\w*\}}+", re.IGNORECASE)
_TRANSFORM_FUNCTION: Final = re.compile(r"\{\{\s*\w+\s*\([^(){}]+\)\s*\}\}")
"""It has arguments, which no placeholder has. The check of the transform refuses an unknown one."""


def check_placeholders(entry: Entry, value: object, *, field: str = "", known: Sequence[str]) -> None:
    """Raise an error if a text in a JSON value has something like a placeholder, other than the `known` ones."""
    is_template = SITE_PLACEHOLDER in known
    if field in _FREE_TEXT:
        pattern = _IN_TEMPLATE_TEXT if is_template else _IN_FREE_TEXT
    else:
        pattern = _IN_TEMPLATE_NAME if is_template else _IN_NAME
    for key, text in _list_texts(field, value):
        rest = _TRANSFORM_FUNCTION.sub("x", text) if key == "dest" else text
        for placeholder in known:
            rest = rest.replace(placeholder, "x")
        if found := pattern.search(rest):
            raise entry.error(f"{quote(found[0])} in {quote(text)} {_describe_mistake(known)}")


def _describe_mistake(known: Sequence[str]) -> str:
    if not known:
        return "looks like a placeholder, and none can stand here"
    if len(known) == 1:
        return f"misspells the only placeholder that can stand here, {known[0]}"
    return f"misspells one of the placeholders {' and '.join(known)}"


def _list_texts(key: str, value: object) -> Iterator[tuple[str, str]]:
    """Yield each text with the key that it belongs to. The keys of a map are texts too."""
    if isinstance(value, str):
        yield key, value
    elif isinstance(value, list):
        for each in value:
            yield from _list_texts(key, each)
    elif isinstance(value, dict):
        for name, each in value.items():
            yield key, name
            yield from _list_texts(name, each)
