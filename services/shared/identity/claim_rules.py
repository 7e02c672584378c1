"""Revocation lists, and validation rules that several claim types share. The messages are the NATS JWT library's."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeAlias
from urllib.parse import urlsplit

from natsfleet.shared.identity.jwt_validation import get_claim, get_strings
from natsfleet.shared.subjects.permission_entries import find_entry_error
from natsfleet.shared.subjects.tokens import is_valid_subject
from natsfleet.shared.wire.quote import quote

ALL_KEYS: Final = "*"
INFO_BYTES_MAX: Final = 8 * 1024


class Revocation(NamedTuple):
    """Revokes the tokens for `key` that were issued up to `until_s`, in Unix seconds."""

    key: str
    until_s: int


Revocations: TypeAlias = tuple[Revocation, ...]
"""Sorted by key, so that a long list does not slow down logins."""


def parse_revocations(block: Mapping[str, Any]) -> Revocations:
    """Parse the `revocations` claim of an account or export."""
    times = get_claim(block, "revocations", dict)
    return tuple(sorted(Revocation(key, get_claim(times, key, int)) for key in times))


def is_revoked(revocations: Revocations, subject: str, *, issued_s: int) -> bool:
    """Return whether a revocation for `subject`, or for all keys, covers the issue time."""
    for key in (subject, ALL_KEYS):
        index = bisect_left(revocations, (key, issued_s))
        if index < len(revocations) and revocations[index][0] == key:
            return True
    return False


def is_revoked_alike(one: Revocations, other: Revocations, subject: str) -> bool:
    """Return whether both lists revoke the same tokens of `subject`, whenever those were issued."""
    return all(_revoked_until_s(one, key) == _revoked_until_s(other, key) for key in (subject, ALL_KEYS))


def _revoked_until_s(revocations: Revocations, key: str) -> int | None:
    index = bisect_left(revocations, (key,))
    return revocations[index].until_s if index < len(revocations) and revocations[index].key == key else None


def subject_errors(subject: str) -> Iterator[str]:
    """Yield the reasons why `subject` is invalid. Wildcards are allowed."""
    if is_valid_subject(subject):
        return
    if not subject:
        yield "subject cannot be empty"
        return
    rules = {
        "cannot have spaces": " " in subject,
        "cannot start or end with a `.`": subject.startswith(".") or subject.endswith("."),
        "cannot contain consecutive `.`": ".." in subject,
    }
    for text in [text for text, is_broken in rules.items() if is_broken] or ["is not a valid subject"]:
        yield f"subject {quote(subject)} {text}"


def permission_errors(block: Mapping[str, Any]) -> Iterator[str]:
    """Yield the errors in `sub` and `pub`. Only subscribe permissions may name a queue group."""
    for direction in ("sub", "pub"):
        lists = get_claim(block, direction, dict)
        for entry in (*get_strings(lists, "allow"), *get_strings(lists, "deny")):
            parts = entry.split(" ")
            if len(parts) > 2:
                yield f"Permission Subject {quote(entry)} contains too many spaces"
                continue
            for part in parts:
                yield from subject_errors(part)
            if all(map(is_valid_subject, parts)) and (error := find_entry_error(entry, queues=True)):
                yield error
            if len(parts) == 2 and direction == "pub":
                yield f"Permission Subject {quote(entry)} is not allowed to contain queue"


def info_errors(block: Mapping[str, Any]) -> Iterator[str]:
    """Yield the errors in `description` and `info_url`."""
    if len(get_claim(block, "description", str).encode()) > INFO_BYTES_MAX:
        yield "Description is too long"
    url = get_claim(block, "info_url", str)
    if len(url.encode()) > INFO_BYTES_MAX:
        yield "Info URL is too long"
    try:
        parts = urlsplit(url)
    except ValueError as error:
        yield f"error parsing info url: {error}"
        return
    if url and not (parts.scheme and parts.hostname):
        yield "error parsing info url: no hostname or scheme"
