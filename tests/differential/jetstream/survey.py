"""Confirm, shrink and group the differences of many sequences."""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from tests.differential.jetstream.differences import Difference
from tests.differential.jetstream.lockstep import CAREFUL, Pair
from tests.differential.jetstream.operations import Operation, encode
from tests.differential.jetstream.shrinking import shrink


class Finding(msgspec.Struct, frozen=True):
    """A confirmed difference and a sequence that shows it."""

    difference: Difference
    sequence: Sequence[Operation]

    def __str__(self) -> str:
        return textwrap.indent(str(self.difference), "# ") + "\n" + encode(self.sequence)


class Survey:
    """Counts differences by signature. `unstable` holds those that careful reruns did not always show.

    `accepted` counts the sequences that ended early at each accepted difference.
    """

    def __init__(self, pair: Pair, *, shrinks: bool = True) -> None:
        self.confirmed: Counter[str] = Counter()
        self.unstable: Counter[str] = Counter()
        self.accepted: Counter[str] = Counter()
        self._pair = pair
        self._shrinks = shrinks

    def check(self, sequence: Sequence[Operation]) -> Iterator[Finding]:
        """Run a sequence and yield the findings with a new signature."""
        differences = self._pair.run(sequence)
        if new := {one.signature for one in differences if not one.accepted_as} - self.confirmed.keys():
            differences = self._pair.run(sequence, CAREFUL)
            self.unstable.update(new - {one.signature for one in differences})
        for difference in differences:
            if difference.accepted_as:
                self.accepted[difference.accepted_as] += 1
            elif difference.signature in self.confirmed:
                self.confirmed[difference.signature] += 1
            elif finding := self._confirm(difference, sequence[: difference.step]):
                self.confirmed[difference.signature] = 1
                yield finding
            else:
                self.unstable[difference.signature] += 1

    def _confirm(self, difference: Difference, sequence: Sequence[Operation]) -> Finding | None:
        signature = difference.signature
        findings = [Finding(difference, sequence)]

        def still_differs(candidate: list[Operation]) -> bool:
            if found := self._pair.find(candidate, signature):
                findings[:-1] = [Finding(found, candidate)]
            return found is not None

        if self._shrinks:
            shrink(sequence, still_differs)
        # Shrinking uses quick runs, so a race can mislead it. The original sequence is the fallback.
        return next((finding for finding in findings if self._pair.confirms(finding.sequence, signature)), None)
