"""Writes parts of a node's configuration."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

_ABSOLUTE_INCLUDE: Final = re.compile(r"""^([ \t]*include[ \t]+["']?)/""", re.IGNORECASE | re.MULTILINE)


def node_names(count: int) -> list[str]:
    """Return `n1`, `n2` and so on."""
    return [f"n{number}" for number in range(1, count + 1)]


def format_cluster_block(*, name: str, listen: str, routes: Iterable[str], more: str = "") -> str:
    """Return a `cluster` block. Addresses are `HOST:PORT`, an empty `name` is left out, and `more` adds options."""
    urls = ", ".join(f'"nats://{address}"' for address in routes)
    named = f"name: {name}, " if name else ""
    return f'cluster {{ {named}listen: "{listen}", routes: [{urls}]\n{more} }}\n'


def relocate_includes(config: str, *, folder: Path) -> str:
    """Make the absolute paths of `include` lines relative to `folder`.

    Like nats-server, the server looks for every included file from the folder of the file that includes it.
    """
    to_root = "../" * len(folder.parents)
    return _ABSOLUTE_INCLUDE.sub(rf"\g<1>{to_root}", config)
