"""Options and set-up of the JetStream benchmarks that are commands of their own."""

from __future__ import annotations

import argparse
import contextlib
import signal
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.kit.prerequisites import find_nats_server, our_command
from bench.kit.servers import LaunchSpec


def build_parser(description: str | None) -> argparse.ArgumentParser:
    """Return a parser that has `--server`."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["ours", "theirs"], help="measure only this one")
    return parser


def positive(text: str) -> int:
    """Parse an option that must be at least 1."""
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{number}: must be at least 1")
    return number


@contextlib.contextmanager
def launches(only: str | None, *, ours: Sequence[str] = ()) -> Iterator[list[LaunchSpec]]:
    """Yield how to start both servers, or only the named one, in a temporary directory.

    `ours` replaces the command that starts natsfleet, which is then not rebuilt.
    """
    # Exit cleanly on SIGTERM, so that the servers are stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    commands = {"ours": tuple(ours) or our_command(), "theirs": (str(find_nats_server()),)}
    with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
        yield [
            LaunchSpec(label=label, command=command, directory=Path(directory))
            for label, command in commands.items()
            if only in (None, label)
        ]
