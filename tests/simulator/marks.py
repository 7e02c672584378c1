"""Marks the methods that the steps of a script can name, and defines what they can raise."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

Method = TypeVar("Method", bound=Callable[..., Any])


class Failure(AssertionError):
    """The message says all that is known, so a report needs no traceback."""


class LeftOutError(Exception):
    """An action cannot run in the present state of the cluster. The run goes on without it."""


def action(method: Method) -> Method:
    method.is_action = True
    return method


def is_action(member: object) -> bool:
    return hasattr(member, "is_action")
