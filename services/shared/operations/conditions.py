"""What a request demands of the revision of a key or of an object."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.shared.operations.errors import ConditionError


class Revisions(Struct, frozen=True):
    """Some revisions, or any."""

    numbers: frozenset[int] = frozenset()
    is_any: bool = False

    def include(self, revision: int | None) -> bool:
        """`revision` is None for something that does not exist."""
        return revision is not None and (self.is_any or revision in self.numbers)


class Condition(Struct, frozen=True, kw_only=True):
    """The current revision must be among `required`, if that is set, and must not be among `excluded`."""

    required: Revisions | None = None
    excluded: Revisions | None = None

    @property
    def is_empty(self) -> bool:
        return self.required is None and self.excluded is None

    def check_required(self, revision: int | None) -> None:
        if self.required is not None and not self.required.include(revision):
            raise ConditionError("it does not exist" if revision is None else f"its revision is {revision}")

    def excludes(self, revision: int | None) -> bool:
        return self.excluded is not None and self.excluded.include(revision)

    def check(self, revision: int | None) -> None:
        """Raise ConditionError unless a change may go ahead."""
        self.check_required(revision)
        if self.excludes(revision):
            raise ConditionError(f"it exists already, with revision {revision}")


UNCONDITIONAL: Final = Condition()
ATTEMPTS_MAX: Final = 16
"""How often a change reads the revision again because another writer has come first."""
