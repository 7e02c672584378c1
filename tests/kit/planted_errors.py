"""Makes a function of a running natsfleet server raise an exception or wait, to test failures and races.

As a program, this takes a directory, a comma-separated list of `module:function` or `module:Class.method`, and a
natsfleet command. It wraps those functions and runs the command, whose roles inherit them through fork. A wrapped
function raises once for each time that a file with its name is created in the directory, and waits while
its file of calls is locked.
"""

from __future__ import annotations

import fcntl
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path


class PlantedError(Exception):
    """The exception of an armed function."""


class PlantedErrors:
    """Pass `wrapper` to a server, then `arm` one of the `targets`."""

    def __init__(self, directory: Path, targets: Iterable[str]) -> None:
        self._directory = directory
        self.wrapper = [sys.executable, "-m", __name__, str(directory), ",".join(targets)]

    def arm(self, target: str) -> None:
        """Make the next call of `target` raise."""
        (self._directory / target).touch()

    def has_raised(self, target: str) -> bool:
        return not (self._directory / target).exists()

    @contextmanager
    def hold(self, target: str) -> Iterator[None]:
        """Block the calls of `target` until the end of the block."""
        with (self._directory / f"{target}.calls").open("ab") as calls:
            fcntl.flock(calls, fcntl.LOCK_EX)
            yield

    def calls(self, target: str) -> int:
        """Return how many calls of `target` have begun."""
        path = self._directory / f"{target}.calls"
        return path.stat().st_size if path.exists() else 0


def _plant(trigger: Path) -> None:
    module, _, path = trigger.name.partition(":")
    owner, (*classes, name) = import_module(f"natsfleet.{module}"), path.split(".")
    for class_name in classes:
        owner = getattr(owner, class_name)
    original = getattr(owner, name)

    def planted(*args, **kwargs):
        with open(f"{trigger}.calls", "ab", buffering=0) as calls:
            calls.write(b".")
            fcntl.flock(calls, fcntl.LOCK_SH)
        try:
            trigger.unlink()
        except FileNotFoundError:
            pass
        else:
            raise PlantedError(trigger.name)
        return original(*args, **kwargs)

    setattr(owner, name, planted)


if __name__ == "__main__":
    from natsfleet.cli.main import main

    _, directory, targets, *sys.argv = sys.argv
    for target in targets.split(","):
        _plant(Path(directory, target))
    sys.exit(main())
