"""Formats the scale benchmark's table. This module does no I/O."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from bench.comparison.results import ratio
from bench.kit.markdown import SERVER_NAMES, format_columns, format_figure
from bench.scale.measurement import Measurement


def format_table(title: str, measurements: Sequence[Measurement]) -> str:
    """Format a column per implementation and size reached, and the growth from its first size to its last."""
    columns, problems = {}, []
    for label, group in itertools.groupby(measurements, key=lambda one: one.label):
        server, sizes = SERVER_NAMES[label], list(group)
        for one in sizes:
            columns[f"{server}, {one.reached:,}"] = {name: format_figure(value) for name, value in one.figures.items()}
            problems += [f"- {server} at {one.reached:,} of {one.size:,}: {problem}" for problem in one.problems]
        if len(sizes) > 1:
            growths = {name: ratio(sizes[-1].figures.get(name), value) for name, value in sizes[0].figures.items()}
            columns[f"{server}, growth"] = {name: f"{by:.2f}x" for name, by in growths.items() if by is not None}
    return "\n\n".join(filter(None, [format_columns(title, columns), "\n".join(problems)]))
