"""Checks the names that a user gives. Each function returns its argument, or raises InvalidError."""

from __future__ import annotations

import re
from typing import Final

from natsfleet.shared.operations.errors import InvalidError
from natsfleet.shared.subjects.tokens import is_valid_literal_subject, is_valid_subject
from natsfleet.shared.wire.jetstream_values import is_valid_name

_KEY: Final = re.compile(r"[-/_=a-zA-Z0-9]+(\.[-/_=a-zA-Z0-9]+)*")


def check_name(name: str) -> str:
    """A name must be safe as one token of a subject."""
    if not name or not is_valid_name(name):
        raise InvalidError(f"{name!r} is not a valid name")
    return name


def check_subject(subject: str) -> str:
    # Most subjects have only the characters of a key, and that is the faster check.
    if not _KEY.fullmatch(subject) and not is_valid_literal_subject(subject):
        raise InvalidError(f"{subject!r} is not a subject without wildcards")
    return subject


def check_filter(subject: str) -> str:
    """A filter may have wildcards. An empty one becomes `>`."""
    if subject and not is_valid_subject(subject):
        raise InvalidError(f"{subject!r} is not a valid subject")
    return subject or ">"


def check_key(key: str) -> str:
    if not _KEY.fullmatch(key):
        raise InvalidError(f"{key!r} is not a valid key; it may have letters, digits and - / _ = .")
    return key
