"""Compare two observations, and give each difference a signature that groups it with similar ones."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Iterator

import msgspec

from tests.differential.jetstream.operations import Json

ABSENT = "<absent>"
SMALL_NUMBER = re.compile(r"(?<![\d/])\d{1,2}(?!\d)|(?<=/)[1-9]\d?(?!\d)")
"""Counts, sequence numbers and the digits of names, but not status or error codes."""


class Difference(msgspec.Struct, frozen=True):
    """One value that differs after a step. `expected` is from nats-server."""

    step: int
    operation: str
    path: str
    expected: Json
    actual: Json
    accepted_as: str = ""
    """The name of the entry in `accepted.DIVERGING` that explains it."""

    @property
    def signature(self) -> str:
        """The difference without the details that change as its sequence shrinks."""
        text = f"{self.operation} {self.path}: {_summary(self.expected)} != {_summary(self.actual)}"
        return SMALL_NUMBER.sub("#", text)

    def __str__(self) -> str:
        return (
            f"step {self.step} ({self.operation}) {self.path}\n"
            f"nats-server: {json.dumps(self.expected)}\ncandidate:   {json.dumps(self.actual)}"
        )


def _summary(value: Json) -> str:
    if isinstance(value, dict):
        return json.dumps(_error(value) or value.get("status") or "object")
    if isinstance(value, list):
        return "list"
    return "#" if type(value) is int else json.dumps(value)


def _error(value: Json) -> str | None:
    if isinstance(error := value.get("error"), dict):
        return f"{error.get('code')}/{error.get('err_code')} {error.get('description')}"
    return error and str(error)


def compare(step: int, operation: str, path: str, expected: Json, actual: Json) -> Iterator[Difference]:
    """Yield the differing leaves. A different error or status stands for the whole object."""
    if expected == actual:
        return
    if isinstance(expected, dict) and isinstance(actual, dict):
        if expected.get("status") != actual.get("status"):
            yield Difference(step, operation, f"{path}/status", expected.get("status"), actual.get("status"))
        elif _error(expected) != _error(actual):
            yield Difference(step, operation, f"{path}/error", _error(expected), _error(actual))
        else:
            for key in expected | actual:
                yield from compare(step, operation, f"{path}/{key}", expected.get(key, ABSENT), actual.get(key, ABSENT))
    elif isinstance(expected, list) and isinstance(actual, list):
        for index, pair in enumerate(itertools.zip_longest(expected, actual, fillvalue=ABSENT)):
            yield from compare(step, operation, f"{path}/{index}", *pair)
    else:
        yield Difference(step, operation, path, expected, actual)
