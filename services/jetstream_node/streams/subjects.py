"""The subjects that streams and consumers subscribe to."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.engine.messages import ACK, DEAD_LETTER, FLOW, KIND_BITS, PUBLISH, PULL, Subscription
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.internal_subjects import ClusterSubjects

_ACCOUNT_HASH_CHARS: Final = 32
"""The hash separates accounts, so it must be too long for a collision."""
API_PREFIX: Final = "$JS.API."
SUBJECT_BYTES_MAX: Final = 16 << 10
"""Maximum subject length in a configuration. By default, routes accept 64 KiB and clients can publish to 4 KiB."""
_RESERVED_DESTINATION: Final = re.compile(r"_R_\.|_GR_\.|\$JS\.(?:API|ACK|FC|SNAPSHOT|EVENT|[^.]+\.API)(?:\.|\Z)")


_hash_account: Final = lru_cache(1024)(short_hash)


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


def is_too_long(subject: str) -> bool:
    """Return whether a subject exceeds `SUBJECT_BYTES_MAX`."""
    return len(subject.encode(errors="replace")) > SUBJECT_BYTES_MAX


def is_reserved_destination(subject: str) -> bool:
    """Return whether servers would take the deliveries on a subject for requests, acks, advisories or responses."""
    return _RESERVED_DESTINATION.match(subject) is not None


def api_prefixes(domain: str) -> tuple[str, ...]:
    """Return the default API prefix and, if a domain is set, the domain's prefix."""
    return (API_PREFIX, f"$JS.{domain}.API.") if domain else (API_PREFIX,)


def iter_stream_subscriptions(account: Account, stream: Stream) -> Iterator[Subscription]:
    """Yield a stream's publish subscriptions."""
    if is_staged(stream.config):
        return
    tag = stream.group << KIND_BITS
    for subject in stream.config.subjects:
        yield Subscription(account.number, subject, tag | PUBLISH)


def iter_claimed_subjects(account: Account, stream: Stream, *, domain: str) -> Iterator[str]:
    """Yield the filters of the publishes, pulls and acks that must wait while a stream changes its leader."""
    yield from (subscription.subject for subscription in iter_stream_subscriptions(account, stream))
    yield from (f"{prefix}CONSUMER.MSG.NEXT.{stream.name}.*" for prefix in api_prefixes(domain))
    yield f"$JS.ACK.{stream.name}.>"
    yield f"$JS.ACK.{domain or '_'}.{_hash_account(account.name)}.{stream.name}.>"


def iter_consumer_subscriptions(
    account: Account, stream: Stream, consumer: Consumer, *, domain: str, restricts_reads: bool = False
) -> Iterator[Subscription]:
    """Yield a consumer's pull, ack and flow control subscriptions.

    Routers send holds below the ack subject, so a consumer without acks still subscribes to those
    (`docs/design/messages.md#holds`). If the account `restricts_reads`, routers return withheld deliveries on the ack
    subject, whatever the ack policy.
    """
    tag = stream.group << KIND_BITS
    name = f"{stream.name}.{consumer.name}"
    for prefix in api_prefixes(domain):
        yield Subscription(account.number, f"{prefix}CONSUMER.MSG.NEXT.{name}", tag | PULL)
    takes_acks = consumer.config.ack_policy in ("all", "explicit")
    for prefix in (f"$JS.ACK.{name}", f"$JS.ACK.{domain or '_'}.{_hash_account(account.name)}.{name}"):
        if takes_acks or restricts_reads:
            yield Subscription(account.number, f"{prefix}.>", tag | ACK)
        if not takes_acks:
            yield Subscription(account.number, f"{prefix}.HOLD", tag | ACK)
    if consumer.config.flow_control:
        yield Subscription(account.number, f"$JS.FC.{name}.>", tag | FLOW)
        yield Subscription(account.number, f"$JS.FC.{domain or '_'}.{_hash_account(account.name)}.{name}.*", tag | FLOW)
