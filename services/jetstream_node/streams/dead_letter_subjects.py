"""The internal subjects on which streams exchange dead letters. Clients can neither publish nor subscribe to them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Final

from services.jetstream_node.streams.registry import Account, Stream
from services.jetstream_node.streams.staging import is_staged
from services.shared.engine.messages import DEAD_LETTER, KIND_BITS, Subscription
from services.shared.wire.internal_subjects import ClusterSubjects

_ACCOUNT_HASH_CHARS: Final = 32
"""The hash separates accounts, so it must be too long for a collision."""


class DeadLetterSubjects:
    """One subject per stream, in the `system` account."""

    def __init__(self, subjects: ClusterSubjects, *, system: int | None) -> None:
        self._subjects = subjects
        self.system: Final = system

    def prefix(self, account: str) -> str:
        """Return the part of the subject that precedes the stream name."""
        token = hashlib.sha256(account.encode()).hexdigest()[:_ACCOUNT_HASH_CHARS]
        return f"{self._subjects.dead_letter_prefix}{token}."

    def subscriptions(self, account: Account, stream: Stream) -> Iterator[Subscription]:
        """Yield the subscription of a stream's leader."""
        if self.system is not None and not is_staged(stream.config):
            yield Subscription(
                self.system, self.prefix(account.name) + stream.name, stream.group << KIND_BITS | DEAD_LETTER
            )
