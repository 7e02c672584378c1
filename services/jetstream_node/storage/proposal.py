"""A command for a stream, together with what the control plane does about its outcome."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from msgspec import Struct

from natsfleet.shared.engine.commands import Command

T = TypeVar("T")
U = TypeVar("U")


class Proposal(Struct, Generic[T], frozen=True):
    """Whoever creates a proposal has already counted it as pending, so the caller must submit it without waiting.

    Exactly one of the two functions is called. `on_commit` gets the command's reply, and may raise ApiError.
    """

    group: int
    command: Command[Any]
    on_commit: Callable[[Any], T]
    on_failure: Callable[[], None] = lambda: None

    def then(self, convert: Callable[[T], U]) -> Proposal[U]:
        """Return the proposal with a further step after its commit."""
        on_commit = self.on_commit
        return Proposal(self.group, self.command, lambda reply: convert(on_commit(reply)), self.on_failure)
