"""Finds and fills the measured parts of the performance page, whose format bench/README.md describes. It does no I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import TypeAlias

from bench.kit.markdown import MISSING, split_row
from bench.report.figures import CPU, FIGURES, RATE, Result

_BLOCK = re.compile(r"^<!-- run: (?P<command>.+) -->\n(?s:.*?)^<!-- end -->$", re.MULTILINE)
_CASE_TABLE = re.compile(r"^(?P<header>\| Case \|.*)\n(?P<rule>\|.*)\n(?P<rows>(?:\|.*\n)+)", re.MULTILINE)
_VARIANTS: Mapping[str, str] = {
    "16 B": "16",
    "128 B": "128",
    "1 KiB": "1024",
    "8 KiB": "8192",
    "16 KiB": "16384",
    "64 KiB": "65536",
    "R1": "r1",
    "R3": "r3",
}
"""By column heading, what replaces the `S` or `R` in the name of a case."""

LookUp: TypeAlias = Callable[[str], Result | None]


def list_commands(page: str) -> list[str]:
    """Return the commands whose output the page shows."""
    return [block["command"] for block in _BLOCK.finditer(page)]


def list_cases(page: str) -> list[str]:
    """Return the cases that the page's tables show."""
    cases: list[str] = []
    fill_tables(page, cases.append)
    return list(dict.fromkeys(cases))


def read_rows(page: str) -> dict[str, dict[str, str]]:
    """Return the cells of the tables of cases, by case and heading. A case with several rows gets its first."""
    rows: dict[str, dict[str, str]] = {}
    for table in _CASE_TABLE.finditer(page):
        for row in _split_rows(table):
            rows.setdefault(row["Case"].strip("`"), row)
    return rows


def fill_blocks(page: str, outputs: Mapping[str, str]) -> str:
    """Replace the content of each block with its command and that command's output."""

    def fill(block: re.Match[str]) -> str:
        command = block["command"]
        return f"<!-- run: {command} -->\n`{command}`\n\n{outputs[command].strip()}\n<!-- end -->"

    return _BLOCK.sub(fill, page)


def fill_tables(page: str, look_up: LookUp) -> str:
    """Replace the measured cells of each table of cases."""

    def fill(table: re.Match[str]) -> str:
        rows = _split_rows(table)
        lines = (f"| {' | '.join(_format_cell(row, heading, look_up) for heading in row)} |\n" for row in rows)
        return f"{table['header']}\n{table['rule']}\n{''.join(lines)}"

    return _CASE_TABLE.sub(fill, page)


def _split_rows(table: re.Match[str]) -> list[dict[str, str]]:
    header = split_row(table["header"])
    return [dict(zip(header, split_row(line), strict=True)) for line in table["rows"].splitlines()]


def _format_cell(row: Mapping[str, str], heading: str, look_up: LookUp) -> str:
    if heading in ("Case", "Load", "Figure"):
        return row[heading]
    case = row["Case"].strip("`")
    if heading in _VARIANTS:
        case = re.sub(r"\b[SR]\b", _VARIANTS[heading], case)
    if (result := look_up(case)) is None:
        return MISSING
    if heading in _VARIANTS:
        return f"{RATE.format_ratio(result)}{result.marks} ({CPU.format_ratio(result)})"
    figure = FIGURES[row["Figure"]]
    return {
        "natsfleet": figure.format_ours(result),
        "nats-server": figure.format_theirs(result),
        "Ratio": figure.format_ratio(result) + result.marks,
    }[heading]
