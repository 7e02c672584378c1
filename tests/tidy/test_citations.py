"""Check that the pages and headings that comments cite exist."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import pytest

from tests.tidy.repository import files, forbid, paths, text

CITATION: Final = re.compile(r"(?<![\w/.-])(docs/[\w/.-]+\.md)(?:#([\w-]+))?")
RECORD_NUMBER: Final = re.compile(r"\bADR-\d{4}\b")
"""The design pages have no numbers, so such a citation leads nowhere."""
CODE_BLOCK: Final = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)


def list_anchors(page: str) -> set[str]:
    headings = re.findall(r"^#+ (.+)$", CODE_BLOCK.sub("", page).lower(), re.MULTILINE)
    # Punctuation and the target of a link are no part of an anchor.
    return {re.sub(r"\]\([^)]*\)|[^\w -]", "", heading).replace(" ", "-") for heading in headings}


def find_broken_citations(source: str, anchors_by_page: Mapping[str, set[str]]) -> list[str]:
    broken = [
        citation[0]
        for citation in CITATION.finditer(source)
        if citation[1] not in anchors_by_page or (citation[2] and citation[2] not in anchors_by_page[citation[1]])
    ]
    return broken + RECORD_NUMBER.findall(source)


def test_cited_pages_and_headings_exist() -> None:
    anchors_by_page = {page: list_anchors(text(page)) for page in paths("docs", suffix=".md")}
    sources = [path for path in files() if path != "tests/tidy/test_citations.py"]
    broken = {path: find_broken_citations(text(path), anchors_by_page) for path in sources}
    forbid({path: f"cites {', '.join(citations)}" for path, citations in broken.items() if citations})


@pytest.mark.parametrize(
    ("citation", "is_broken"),
    [
        ("docs/design/a.md", False),
        ("docs/design/a.md#the-tools-client", False),
        ("docs/design/a.md#in-a-block", True),
        ("docs/design/a.md#the-tools", True),
        ("docs/design/b.md", True),
        ("ADR-1234", True),
    ],
)
def test_only_broken_citations_are_found(citation: str, is_broken: bool) -> None:
    anchors = list_anchors("# A\n\n## The tools' client\n\n```sh\n# in a block\n```\n")
    found = find_broken_citations(f"//! Does something (`{citation}`).", {"docs/design/a.md": anchors})
    assert found == ([citation] if is_broken else [])
