"""Fills the generated parts of the reference pages, which are otherwise written by hand."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from reference_commands import MODULES, render_command, render_connection_options, render_server
from reference_metrics import render_metrics
from reference_options import render_options

REFERENCE = Path("docs/reference")
_PART = re.compile(r"^(<!-- generated: (.+) -->\n)(?s:.*?)^(<!-- end -->)$", re.MULTILINE)


def render_pages(root: Path) -> dict[Path, str]:
    """Return the contents of the pages. Raise ValueError if the code lacks a description or a page lacks a part."""
    pages = {
        REFERENCE / "commands/server.md": render_server(),
        REFERENCE / "connection-options.md": render_connection_options(),
        REFERENCE / "options.md": render_options(),
        REFERENCE / "metrics.md": render_metrics(root),
    }
    for name in MODULES:
        pages[REFERENCE / f"commands/{name}.md"] = render_command(name)
    return {path: _fill(path, (root / path).read_text(encoding="utf-8"), parts) for path, parts in pages.items()}


def _fill(path: Path, page: str, parts: Mapping[str, str]) -> str:
    marked = [found[2] for found in _PART.finditer(page)]
    for name in {*marked, *parts}:
        if name not in parts:
            raise ValueError(f"{path}: the code has nothing for `<!-- generated: {name} -->`")
        if marked.count(name) != 1:
            raise ValueError(f"{path} needs the lines `<!-- generated: {name} -->` and `<!-- end -->` once")
    return _PART.sub(lambda found: f"{found[1]}{parts[found[2]]}\n{found[3]}", page)
