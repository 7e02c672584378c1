"""Judges whether a snapshot or a backup is its stream at one position of the log.

The history checker treats a copy as a read, which may show each message at another moment. These rules ask for one moment:
the copy's last sequence. What had replaced a message by then must be in the copy, and a purge is in it wholly or not at all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.faults.history.records import DeleteMessage, DeleteStream, Publish, Purge, Read, Request, Update


class Stored(NamedTuple):
    """A message. `number` is that of its request."""

    seq: int
    subject: str
    number: int


class Copy(NamedTuple):
    """`last_seq` and `stated_count` are what the copy says about itself."""

    kind: str
    read: Read
    last_seq: int
    stated_count: int
    messages: list[Stored]


def find_problems(copy: Copy, history: Sequence[Request]) -> Iterator[str]:
    stream = copy.read.stream
    if len(copy.messages) != copy.stated_count:
        yield f"it has {len(copy.messages)} of its {copy.stated_count} messages"
    for message in copy.messages:
        request = history[message.number]
        has_other_seq = request.has_succeeded and request.seq != message.seq
        if message.seq > copy.last_seq or has_other_seq or request.operation != Publish(message.subject):
            yield f"it has {message}, but it ends at {copy.last_seq} and that request is {request}"
    for subject, count in Counter(message.subject for message in copy.messages).items():
        if 0 < stream.per_subject < count:
            yield f"it has {count} messages on {subject}, which the stream never had at once"
    requests = [each for each in history if each.stream == stream and each.sent_at < copy.read.ended_at]
    # A stream that is created again gives its sequences to other messages.
    if any(isinstance(each.operation, DeleteStream) for each in requests):
        return
    acknowledged = [each for each in requests if isinstance(each.operation, Publish) and each.has_succeeded]
    absent = [each for each in acknowledged if each.seq <= copy.last_seq and each.number not in copy.read.messages]
    if lacking := [each.seq for each in absent if not _may_be_gone(each, copy, requests)]:
        yield f"it ends at {copy.last_seq}, and lacks the sequences {lacking}, which nothing had removed by then"


def _may_be_gone(publish: Request, copy: Copy, requests: Sequence[Request]) -> bool:
    deleted = {each.operation.seq for each in requests if isinstance(each.operation, DeleteMessage)}
    if publish.seq in deleted:
        return True
    same_subject = [each for each in copy.messages if each.subject == publish.operation.subject]
    newer = {each.seq for each in same_subject} | deleted
    if 0 < copy.read.stream.per_subject <= sum(seq > publish.seq for seq in newer):
        return True
    for removal in requests:
        match removal.operation:
            case Update(max_msgs=limit) if limit:
                if all(each.seq > publish.seq for each in copy.messages):
                    return True
            case Purge(subject=subject) if subject in ("", publish.operation.subject):
                if _may_have_purged(removal, publish, same_subject if subject else copy.messages, requests):
                    return True
    return False


def _may_have_purged(purge: Request, publish: Request, selected: list[Stored], requests: Sequence[Request]) -> bool:
    """`selected` has the copy's messages that match the purge. All of them must be later than it."""
    earlier = {each.number for each in requests if each.succeeded_at < purge.sent_at}
    is_in_time = publish.sent_at < purge.succeeded_at
    return is_in_time and all(each.seq > publish.seq and each.number not in earlier for each in selected)
