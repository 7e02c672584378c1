"""The style that all commands share: help with an example and exit codes, JSON results and progress bars.

Standard library only, because `deploy/rolling-upgrade` runs without a build.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import textwrap
import time
from collections.abc import Mapping
from typing import Final

EXIT_CODES: Final = "0 on success, 1 on a failure, 2 for wrong usage, 130 after an interruption"
HELP_COLUMNS: Final = 100
BAR_COLUMNS: Final = 24
REDRAW_S: Final = 0.1
REPORT_S: Final = 2.0


def command_parser(
    program: str, description: str, *, example: str, exit_codes: str = EXIT_CODES
) -> argparse.ArgumentParser:
    """Return a parser whose help ends with an example and the exit codes."""
    return argparse.ArgumentParser(
        prog=program,
        description=textwrap.fill(description, HELP_COLUMNS),
        epilog=format_epilog(example=example, exit_codes=exit_codes),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )


def format_epilog(*, example: str, exit_codes: str) -> str:
    """Return the end of a command's help."""
    return f"example:\n  {example}\n\n{textwrap.fill(f'The exit code is {exit_codes}.', HELP_COLUMNS)}"


def add_json_option(parser: argparse.ArgumentParser) -> None:
    """Add `--json`."""
    parser.add_argument("--json", action="store_true", help="print one JSON object, and any progress to stderr")


def print_line(text: str) -> None:
    """Print and flush a line. A reader such as `head` may have left, which is no error."""
    try:
        print(text, flush=True)
    except BrokenPipeError:
        with open(os.devnull, "w") as nowhere:
            os.dup2(nowhere.fileno(), sys.stdout.fileno())


def print_json(result: Mapping[str, object], *, error: str = "") -> None:
    """Print the result of a command that ran with `--json`."""
    print_line(json.dumps({"ok": not error, **({"error": error} if error else {}), **result}))


class ProgressBar:
    """Shows on stderr how far a long step is: as a bar on a terminal, and otherwise as a line every few seconds."""

    def __init__(self, label: str, *, total: int) -> None:
        self._label = label
        self._total = max(total, 1)
        self._is_terminal = sys.stderr.isatty()
        self._due_s = time.monotonic() + (0 if self._is_terminal else REPORT_S)

    def __enter__(self) -> ProgressBar:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_terminal:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)

    def update(self, done: int) -> None:
        """Report that `done` units of the total are complete."""
        if (now_s := time.monotonic()) < self._due_s:
            return
        self._due_s = now_s + (REDRAW_S if self._is_terminal else REPORT_S)
        share = min(max(done / self._total, 0.0), 1.0)
        if self._is_terminal:
            line = f"  [{'#' * round(share * BAR_COLUMNS):<{BAR_COLUMNS}}] {share:4.0%} {self._label}"
            print(f"\r\x1b[K{line[: shutil.get_terminal_size().columns - 1]}", end="", file=sys.stderr, flush=True)
        else:
            print(f"  {self._label}: {share:.0%}", file=sys.stderr, flush=True)
