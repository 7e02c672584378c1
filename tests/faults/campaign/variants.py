"""Selects the variants of a fault test to run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from tests.faults.lengths import cycles

Variant = TypeVar("Variant")


def variants(*choices: Variant) -> Sequence[Variant]:
    """Return all variants in a long run, otherwise only the first."""
    return choices if cycles(0) else choices[:1]
