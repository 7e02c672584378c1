"""Formats cells as lines while the benchmark runs, and as tables at its end. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from bench.kit.markdown import MISSING, SERVER_NAMES, format_figure, format_table
from bench.shapes.results import Cell, Figures

_MIB = 1 << 20
_COLUMNS = ("times", "ms", "CPU ms", "KiB written", "memory MiB", "wait ms", "idle ms", "fsync ms", "election")
_NAME_WIDTH, _FIGURE_WIDTH = 36, 11


def format_heading(cell: Cell) -> str:
    """Return the lines above the cells of one shape, scale and server."""
    title = f"{cell.shape} at scale {cell.scale:g}, R{cell.replicas}, {SERVER_NAMES[cell.server]}"
    return f"\n{title}\n{_align('operation', _COLUMNS)}"


def format_line(cell: Cell) -> str:
    """Return a cell as one line, and the long steps that may explain a wait below it."""
    notes = [f"MISSES {', '.join(cell.misses)}" if cell.misses else "", cell.problem]
    if cell.figures and cell.figures.is_still_busy:
        notes.append("still busy")
    figures = _format_figures(cell.figures) if cell.figures else [MISSING] * len(_COLUMNS)
    line = f"{_align(cell.operation, figures)}  {'; '.join(filter(None, notes))}".rstrip()
    return "\n    ".join([line, *(cell.figures.long_steps if cell.figures and "wait" in cell.misses else ())])


def format_summary(cells: Sequence[Cell]) -> str:
    """Return a table for each shape with the figures at the largest scale, and a count of the cells that miss a line."""
    shapes = dict.fromkeys(cell.shape for cell in cells)
    tables = [_format_shape([cell for cell in cells if cell.shape == shape]) for shape in shapes]
    ours = [cell for cell in cells if cell.server == "ours"]
    missed, failed = sum(bool(cell.misses) for cell in ours), sum(bool(cell.problem) for cell in cells)
    return "\n\n".join(
        [*tables, f"{missed} of natsfleet's {len(ours)} cells miss a line. {failed} cells failed in all."]
    )


def _format_shape(cells: Sequence[Cell]) -> str:
    smallest, largest = min(cell.scale for cell in cells), max(cell.scale for cell in cells)
    servers = [server for server in SERVER_NAMES if any(cell.server == server for cell in cells)]
    growth = [f"CPU growth from {smallest:g}"] if smallest < largest else []
    header = [f"{cells[0].shape} at {largest:g}: {' / '.join(SERVER_NAMES[server] for server in servers)}"]
    header += ["CPU ms", *growth, "KiB written", "memory MiB", "wait ms", "election", "misses"]
    rows = []
    for operation in dict.fromkeys(cell.operation for cell in cells):
        own = [cell for cell in cells if cell.operation == operation]
        sides = [_format_side([cell for cell in own if cell.server == server], smallest, largest) for server in servers]
        misses = "; ".join(f"{', '.join(cell.misses)} at {cell.scale:g}" for cell in own if cell.misses)
        rows.append([operation, *(" / ".join(texts) for texts in zip(*sides, strict=True)), misses])
    return format_table(header, rows)


def _format_side(cells: Sequence[Cell], smallest: float, largest: float) -> list[str]:
    results = {cell.scale: cell.result for cell in cells}
    small, large = results.get(smallest), results.get(largest)
    growth = [f"{large.cpu_s / small.cpu_s:.1f}x" if large and small and small.cpu_s > small.cpu_noise_s else MISSING]
    if large:
        _, _, cpu, written, memory, wait, _, _, election = _format_figures(large)
    else:
        cpu, written, memory, wait, election = "failed" if largest in results else MISSING, *[MISSING] * 4
    return [cpu, *(growth if smallest < largest else ()), written, memory, wait, election]


def _format_figures(figures: Figures) -> list[str]:
    numbers = (
        figures.seconds * 1e3,
        figures.cpu_s * 1e3,
        figures.written_bytes / 1024,
        figures.memory_bytes / _MIB,
        figures.wait_s * 1e3,
        figures.idle_wait_s * 1e3,
        figures.fsync_s * 1e3,
    )
    texts = (f"{number:.3f}" if 0 < number < 1 else format_figure(number) for number in numbers)
    return [str(figures.repetitions), *texts, "+".join(figures.elections) or "no"]


def _align(name: str, figures: Sequence[str]) -> str:
    return " ".join([name.ljust(_NAME_WIDTH), *(text.rjust(_FIGURE_WIDTH) for text in figures)])
