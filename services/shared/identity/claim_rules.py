"""Validation rules that several claim types share. The messages are those of the NATS JWT library."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from services.shared.identity.jwt_validation import get_claim, get_strings
from services.shared.subjects.permission_entries import find_entry_error
from services.shared.subjects.tokens import is_valid_subject
from services.shared.wire.quote import quote

INFO_BYTES_MAX: Final = 8 * 1024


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
