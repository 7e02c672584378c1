"""Shows a problem's entry of the runbook, which is in the package so that it needs no other host."""

from __future__ import annotations

import posixpath
import re
from functools import cache
from itertools import groupby
from pathlib import Path
from typing import Final

from natsfleet.monitor.console.pages.context import Context, NotFoundError
from natsfleet.monitor.console.pages.layout import Cell, Code, Column, Page, Section, Table, Text, link

_LINK: Final = re.compile(r"\[([^]]+)\]\(([^)]+)\)")


@cache
def _read_entries() -> dict[str, str]:
    text = (Path(__file__).parents[1] / "assets" / "runbook.md").read_text(encoding="utf-8")
    return dict(re.findall(r"^### (\w+)\n(.*?)(?=^#+ [A-Z]|\Z)", text, re.MULTILINE | re.DOTALL))


def _to_plain(text: str) -> str:
    """A link to the manual becomes the path of its file."""

    def spell_out(found: re.Match[str]) -> str:
        return found[1] if found[2].startswith("#") else f"{found[1]} ({posixpath.normpath(f'docs/{found[2]}')})"

    return _LINK.sub(spell_out, text).replace("**", "")


def parse_entry(markdown: str) -> list[Section]:
    """Convert paragraphs, lists, tables and code blocks."""
    sections: list[Section] = []
    for at, part in enumerate(re.split(r"^```.*\n", markdown, flags=re.MULTILINE)):
        if at % 2:
            sections.append(Code("Commands", part))
            continue
        for is_table, lines in groupby(_to_plain(part).splitlines(), key=lambda line: line.startswith("|")):
            if is_table:
                head, _, *rows = (
                    [cell.strip().replace("`", "") for cell in line.strip("|").split(" | ")] for line in lines
                )
                sections.append(Table("Reasons", [Column(title) for title in head], rows, ""))
            elif text := "\n".join(lines).strip():
                sections.append(Text("What to do", re.split(r"\n\n|\n(?=- |\d+\. )", text)))
    return sections


async def runbook(context: Context) -> Page:
    if (entry := _read_entries().get(kind := context.parameters.name)) is None:
        raise NotFoundError(f"The runbook has no entry {kind}.")
    return Page(f"Runbook: {kind}", parse_entry(entry), [Cell("Overview", link("overview"))])
