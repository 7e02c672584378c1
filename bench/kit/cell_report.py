"""Formats cells as lines while the benchmark runs, and as tables at its end. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from bench.kit.cells import Cell, Figures
from bench.kit.markdown import MISSING, SERVER_NAMES, format_figure, format_table

_MIB = 1 << 20
_NAME_WIDTH, _FIGURE_WIDTH = 36, 11


@dataclass(frozen=True, slots=True, kw_only=True)
class Columns:
    """The figures of a line, and those that follow the CPU time in a table, by their headings."""

    line: Sequence[str]
    table: Sequence[str]


def format_heading(cell: Cell, columns: Columns) -> str:
    """Return the lines above the cells of one shape, scale and server."""
    replicas = f", R{cell.replicas}" if cell.replicas else ""
    title = f"{cell.shape} at scale {cell.scale:g}{replicas}, {SERVER_NAMES[cell.server]}"
    return f"\n{title}\n{_align('operation', columns.line)}"


def format_line(cell: Cell, columns: Columns) -> str:
    """Return a cell as one line, and the long steps that may explain a wait below it."""
    notes = [f"MISSES {', '.join(cell.misses)}" if cell.misses else "", cell.problem]
    if cell.figures and cell.figures.is_still_busy:
        notes.append("still busy")
    figures = [_format_figures(cell.figures)[name] if cell.figures else MISSING for name in columns.line]
    line = f"{_align(cell.operation, figures)}  {'; '.join(filter(None, notes))}".rstrip()
    return "\n    ".join([line, *(cell.figures.long_steps if cell.figures and "wait" in cell.misses else ())])


def format_summary(cells: Sequence[Cell], columns: Columns) -> str:
    """Return a table for each shape with the figures at the largest scale, and a count of the cells that miss a line."""
    shapes = dict.fromkeys(cell.shape for cell in cells)
    tables = [_format_shape([cell for cell in cells if cell.shape == shape], columns) for shape in shapes]
    ours = [cell for cell in cells if cell.server == "ours"]
    missed, failed = sum(bool(cell.misses) for cell in ours), sum(bool(cell.problem) for cell in cells)
    return "\n\n".join(
        [*tables, f"{missed} of natsfleet's {len(ours)} cells miss a limit. {failed} cells failed in all."]
    )


def _format_shape(cells: Sequence[Cell], columns: Columns) -> str:
    smallest, largest = min(cell.scale for cell in cells), max(cell.scale for cell in cells)
    servers = [server for server in SERVER_NAMES if any(cell.server == server for cell in cells)]
    growth = [f"CPU growth from {smallest:g}"] if smallest < largest else []
    header = [f"{cells[0].shape} at {largest:g}: {' / '.join(SERVER_NAMES[server] for server in servers)}"]
    header += ["CPU ms", *growth, *columns.table, "misses"]
    rows = []
    for operation in dict.fromkeys(cell.operation for cell in cells):
        own = [cell for cell in cells if cell.operation == operation]
        sides = [_format_side([c for c in own if c.server == server], columns, smallest, largest) for server in servers]
        misses = "; ".join(f"{', '.join(cell.misses)} at {cell.scale:g}" for cell in own if cell.misses)
        rows.append([operation, *(" / ".join(texts) for texts in zip(*sides, strict=True)), misses])
    return format_table(header, rows)


def _format_side(cells: Sequence[Cell], columns: Columns, smallest: float, largest: float) -> list[str]:
    results = {cell.scale: cell.result for cell in cells}
    small, large = results.get(smallest), results.get(largest)
    growth = [f"{large.cpu_s / small.cpu_s:.1f}x" if large and small and small.cpu_s > small.cpu_noise_s else MISSING]
    texts = _format_figures(large) if large else {"CPU ms": "failed" if largest in results else MISSING}
    others = (texts.get(name, MISSING) for name in columns.table)
    return [texts["CPU ms"], *(growth if smallest < largest else ()), *others]


def _format_figures(figures: Figures) -> Mapping[str, str]:
    numbers = {
        "ms": figures.seconds * 1e3,
        "CPU ms": figures.cpu_s * 1e3,
        "KiB written": figures.written_bytes / 1024,
        "memory MiB": figures.memory_bytes / _MIB,
        "wait ms": figures.wait_s * 1e3,
        "idle ms": figures.idle_wait_s * 1e3,
        "login ms": figures.login_wait_s * 1e3,
        "fsync ms": figures.fsync_s * 1e3,
    }
    texts = {name: f"{number:.3f}" if 0 < number < 1 else format_figure(number) for name, number in numbers.items()}
    return {"times": str(figures.repetitions), **texts, "election": "+".join(figures.elections) or "no"}


def _align(name: str, figures: Sequence[str]) -> str:
    return " ".join([name.ljust(_NAME_WIDTH), *(text.rjust(_FIGURE_WIDTH) for text in figures)])
