"""Check the numbering, header, sections and index of the architecture decision records."""

from __future__ import annotations

import datetime
import re
from collections import Counter
from typing import Final

import pytest

from tests.tidy.repository import files, paths, text

INDEX: Final = "docs/adr/README.md"
TEMPLATE: Final = "docs/adr/0000-template.md"
RECORDS: Final = [path for path in paths("docs/adr", suffix=".md") if path != INDEX]
HEADER: Final = re.compile(
    r"# (?P<number>\d{4}|NNNN): \S.*\n\nStatus: (?P<status>.+)\nDate: (?P<date>\d{4}-\d\d-\d\d)\n\n", re.ASCII
)
STATUS: Final = re.compile(r"accepted|proposed|rejected|superseded by \d{4}", re.ASCII)
SECTIONS: Final = ["Context", "Decision", "Consequences"]


@pytest.mark.parametrize("path", RECORDS)
def test_adr_has_valid_header_and_sections(path: str) -> None:
    header = HEADER.match(text(path))
    assert header is not None, f"{path}: expected '# NNNN: title', 'Status:' and 'Date:', found {text(path)[:80]!r}"
    number = path.rpartition("/")[2][:4]
    assert header["number"] == ("NNNN" if number == "0000" else number)
    assert STATUS.fullmatch(header["status"]), f"{path}: invalid status: {header['status']}"
    assert datetime.date.fromisoformat(header["date"])
    assert re.findall(r"^## (.+)$", text(path), re.MULTILINE) == SECTIONS


def test_adr_numbers_are_unique() -> None:
    counts = Counter(path.rpartition("/")[2][:4] for path in RECORDS)
    assert not [number for number, count in counts.items() if count > 1]


def test_retired_adr_numbers_are_not_reused() -> None:
    retired = set(re.findall(r"^\| (\d{4}) \|", text(INDEX), re.MULTILINE))
    assert retired
    assert not retired & {path.rpartition("/")[2][:4] for path in RECORDS}


def test_index_lists_every_adr_once() -> None:
    listed = re.findall(r"^- \[(\d{4})\]\((\S+)\): \S", text(INDEX), re.MULTILINE)
    names = [path.rpartition("/")[2] for path in RECORDS if path != TEMPLATE]
    assert sorted(listed) == [(name[:4], name) for name in names]


def test_cited_adrs_exist() -> None:
    known = {path.rpartition("/")[2][:4] for path in RECORDS}
    cited = {
        number
        for path in files()
        if path.endswith((".py", ".rs", ".md", ".conf", ".toml"))
        for number in re.findall(r"\bADR-(\d{4})\b", text(path))
    }
    assert cited <= known, f"unknown ADRs: {sorted(cited - known)}"
