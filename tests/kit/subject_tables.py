"""Load the test tables in `spec/subjects`, which are shared with the engine's tests."""

from __future__ import annotations

from pathlib import Path

SPEC_DIR = Path(__file__).resolve().parents[2] / "spec" / "subjects"


def table_rows(name: str, *, cells: int) -> list[tuple[str, ...]]:
    """Return the cells of each row, skipping comments. Every row must have exactly `cells` cells."""
    lines = (SPEC_DIR / f"{name}.txt").read_text(encoding="utf-8").splitlines()
    rows = [tuple(cell.strip() for cell in line.split("|")) for line in lines if line.strip() and line[0] != "#"]
    for row in rows:
        assert len(row) == cells, f"{name}: expected {cells} cells, got {row}"
    return rows


def cell_items(cell: str) -> list[str]:
    """Split a cell into its comma-separated items."""
    return [item.strip() for item in cell.split(",") if item.strip()]
