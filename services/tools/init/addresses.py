"""The addresses of listeners that a command writes into a configuration."""

from __future__ import annotations

import re
from typing import Final

_ADDRESS: Final = re.compile(r"(?:[\w.-]+|\[[0-9a-fA-F:]+\]):(\d{1,5})", re.ASCII)
_PORT_MAX: Final = 65_535


def is_address(text: str) -> bool:
    """Return whether a text is HOST:PORT."""
    found = _ADDRESS.fullmatch(text)
    return found is not None and 0 < int(found[1]) <= _PORT_MAX
