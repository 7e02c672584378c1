"""The error that ends an operator's command."""

from __future__ import annotations

from collections.abc import Mapping


class CommandError(Exception):
    """A fatal command error, with a message for the operator. `result` is what `--json` prints beside it."""

    def __init__(self, text: str, *, result: Mapping[str, object] | None = None) -> None:
        super().__init__(text)
        self.result = result or {}
