"""The entries of a permission list that the engine can compile."""

from __future__ import annotations

from typing import NamedTuple

from natsfleet.shared.subjects.tokens import is_valid_subject
from natsfleet.shared.subjects.transform import TOKENS_MAX
from natsfleet.shared.wire.quote import quote


class PermissionEntry(NamedTuple):
    subject: str
    queue: str = ""


def split_entry(entry: str) -> PermissionEntry:
    """Split an entry of the form `subject queue`. Any other is all subject."""
    fields = [field for field in entry.replace("\t", " ").split(" ") if field]
    return PermissionEntry(*fields) if len(fields) == 2 else PermissionEntry(entry)


def find_entry_error(entry: str, *, queues: bool) -> str | None:
    """Return why an entry is invalid. With `queues`, its subject may be followed by a queue name."""
    subject, queue = split_entry(entry) if queues else PermissionEntry(entry)
    if not is_valid_subject(subject):
        return f"subject {quote(subject)} is not a valid subject"
    if subject.count(".") >= TOKENS_MAX:
        return f"subject {quote(subject)} has more than {TOKENS_MAX} tokens"
    if queue and not is_valid_subject(queue):
        return f"queue {quote(queue)} is not a valid queue"
    return None
