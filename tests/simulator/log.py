"""The log of a run: the lines of all nodes and the steps of the script, in virtual time."""

from __future__ import annotations

from collections.abc import Callable
from typing import TextIO

from tests.simulator.processes import Scheduler


class Log:
    """The lines leave out `directory`, so that two runs of a script have the same log."""

    def __init__(self, scheduler: Scheduler, file: TextIO, *, directory: str) -> None:
        self._scheduler, self._file, self._prefix = scheduler, file, f"{directory}/"
        self.on_error: Callable[[str], None] | None = None

    def write(self, actor: str, text: str) -> None:
        self._file.write(f"{self._scheduler.now_ns / 1e9:11.6f} {actor:<12} {text.replace(self._prefix, '')}\n")
        if self.on_error and text.startswith("[ERR]"):
            self.on_error(text)
