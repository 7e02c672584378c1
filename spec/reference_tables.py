"""Markdown for the generated parts of the reference."""

from __future__ import annotations

from collections.abc import Iterable, Sequence


def render_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *body = ("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in (headings, *rows))
    return "\n".join([head, "|---" * len(headings) + "|", *body]).replace("|  |", "| |")
