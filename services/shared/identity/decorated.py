"""Finds the JWTs and seeds that a file has between BEGIN and END lines."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_DASHES: Final = "---"
_TOKEN: Final = re.compile(r"[\w\-.=]+")


def find_decorated(text: str) -> Iterator[str]:
    """Yield each token that is alone on its line, between two lines with dashes."""
    lines = [line.removesuffix("\r") for line in text.split("\n")]
    for before, line, after in zip(lines, lines[1:], lines[2:], strict=False):
        is_opened = before.endswith(_DASHES) and _DASHES in before.removesuffix(_DASHES)
        if is_opened and _DASHES in after and _TOKEN.fullmatch(line):
            yield line
