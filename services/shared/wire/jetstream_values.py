"""Values of the JetStream API that both the server and its tools check, including the `natsfleet.` metadata keys."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import Annotated, Final, TypeAlias

import msgspec

from natsfleet.shared.wire.quote import quote

STAGED_KEY: Final = "natsfleet.migrating"
STALE_READS_KEY: Final = "natsfleet.stale_reads"
READS_KEY: Final = "natsfleet.reads"
SYNC_INTERVAL_KEY: Final = "natsfleet.sync_interval"
TIER_KEY: Final = "natsfleet.tier"
KEEP_LOCAL_KEY: Final = "natsfleet.tier.keep_local"
TARGET_KEY: Final = "natsfleet.dead_letter.stream"
CAUSES_KEY: Final = "natsfleet.dead_letter.on"
ORDER_KEY: Final = "natsfleet.order.key"
DELAY_KEY: Final = "natsfleet.max_delay"
CONFIRMED_KEY: Final = "natsfleet-edge.confirmed"
"""Carries the `confirm` block of a template's declaration to a site. One of release 1.2.0 would refuse that block."""
COPY_KEY: Final = "natsfleet-edge.copy"
UNSENT_KEY: Final = "natsfleet-edge.unsent"
"""A hub's template has these two. Sites of release 1.2.0 would refuse it if they started like the other keys."""
SITE_SUBJECTS_KEY: Final = "natsfleet-edge.subjects"
SITE_BYTES_KEY: Final = "natsfleet-edge.max_copy_bytes"
"""With these two, a stream of the hub limits what its sources take from enrolled sites."""
INTO_KEY: Final = "natsfleet-edge.into"
"""Names the merged stream of a site's copy, which then marks each message with its position at the site."""

CAUSES: Final = ("max_deliver", "terminated")
"""The values of `CAUSES_KEY`."""

STREAM_KEYS: Final = (SYNC_INTERVAL_KEY, READS_KEY, STALE_READS_KEY, TIER_KEY, KEEP_LOCAL_KEY, STAGED_KEY)
CONSUMER_KEYS: Final = (TARGET_KEY, CAUSES_KEY, ORDER_KEY, DELAY_KEY)
Sequence: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]

TIER_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")
"""It has no upper case, because `nsc` writes the tag that gives an account a tier in lower case."""
TIER_NAME_RULE: Final = "has up to 32 lower-case letters, digits, hyphens and underscores"

_INVALID_NAME_CHARS: Final = re.compile(r"[ \t\r\n\f.*>\\/]")


def find_unknown_keys(keys: Iterable[str], *, known: Container[str]) -> list[str]:
    """Return the keys that look like settings of natsfleet but have no effect."""
    return [key for key in keys if key.strip().lower().startswith("natsfleet.") and key not in known]


def describe_new_unknown_key(keys: Iterable[str], *, known: tuple[str, ...], existing: Container[str]) -> str | None:
    """Return why a key is refused, if one is.

    `existing` keys stay, so that what an earlier release, a restore or a migration created can still be updated.
    """
    for key in find_unknown_keys(keys, known=known):
        if key in existing:
            continue
        if key in STREAM_KEYS or key in CONSUMER_KEYS:
            return f"unknown key {quote(key)}; set it on a {'stream' if key in STREAM_KEYS else 'consumer'}"
        return f"unknown key {quote(key)}; the known keys are {', '.join(known[:-1])} and {known[-1]}"
    return None


class SequencePair(msgspec.Struct, frozen=True):
    """A delivery's sequence in the consumer and in the stream."""

    consumer_seq: Sequence = 0
    stream_seq: Sequence = 0


class ErrorInfo(msgspec.Struct, frozen=True):
    """The `error` object of a response or of a publish acknowledgement. Another server may leave out fields."""

    code: int = 500
    err_code: int = 0
    description: str = ""


def is_valid_name(text: str) -> bool:
    """Return whether all characters are allowed in a stream or consumer name. The length is not checked."""
    return not _INVALID_NAME_CHARS.search(text)
