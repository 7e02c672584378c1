"""Finds the subject to publish on, so that a stream's transform stores a message under a given one."""

from __future__ import annotations

import re
from typing import Final

from services.shared.subjects.tokens import matches
from services.shared.subjects.transform import find_reference

_PARTITION: Final = re.compile(r"\{\{\s*[pP]artition\s*\(.*\}\}")


def list_publish_subjects(stored: str, *, source: str, destination: str) -> list[str]:
    """Return the subjects that the transform from `source` to `destination` leaves as, or turns into, `stored`."""
    untouched = [] if matches(source, stored) else [stored]
    tokens, wildcards, rest = stored.split("."), dict[int, str](), list[str]()
    for part in destination.split("."):
        if not tokens:
            return untouched
        if part == ">":
            rest, tokens = tokens, []
        elif (number := find_reference(part)) is not None:
            if wildcards.setdefault(number, token := tokens.pop(0)) != token:
                return untouched
        elif tokens.pop(0) != part and not _PARTITION.fullmatch(part):
            return untouched
    parts = source.split(".")
    if tokens or sorted(wildcards) != list(range(1, parts.count("*") + 1)):
        return untouched  # the transform drops a token, which is then unknown
    values = (wildcards[number] for number in sorted(wildcards))
    return [
        *untouched,
        ".".join(next(values) if each == "*" else ".".join(rest) if each == ">" else each for each in parts),
    ]
