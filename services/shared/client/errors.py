"""The error that ends an operator's command."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager


class CommandError(Exception):
    """A fatal command error, with a message for the operator. `result` is what `--json` prints beside it."""

    def __init__(self, text: str, *, result: Mapping[str, object] | None = None) -> None:
        super().__init__(text)
        self.result = result or {}


@contextmanager
def raise_first_error() -> Iterator[None]:
    """Replace the exception group of some tasks with its first error, or with Ctrl-C if that is among them."""
    try:
        yield
    except BaseExceptionGroup as group:
        error: BaseException = group.subgroup(KeyboardInterrupt) or group.subgroup(Exception) or group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        raise error from error.__cause__
