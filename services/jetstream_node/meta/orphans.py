"""The removed mirrors and sources whose origin may still keep a durable consumer, and its messages, for them.

They are part of the meta state from format 13 on. See `docs/design/copies.md#consumers-of-deleted-copies`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource
from natsfleet.shared.wire.edge import MIRROR_API
from natsfleet.shared.wire.jetstream_values import STAGED_KEY

ORPHANS_MAX: Final = 4096
"""A further one displaces the oldest, whose origin has probably gone for good."""


class Orphan(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A mirror or source that `stream` no longer has. The JSON keys are part of the stored format."""

    id: str
    account: str
    stream: str
    is_mirror: bool
    source: StreamSource


def list_removed_sources(before: StreamConfig, after: StreamConfig | None) -> Sequence[StreamSource]:
    """Return the mirror or sources with a consumer of their own that a stream loses. `after` is None for a deletion."""
    if STAGED_KEY in before.metadata:
        return ()  # It has never connected, and the stream that it was to replace may use the same consumers.
    if before.mirror is not None:
        is_removed = after is None or after.mirror != before.mirror
        return [before.mirror] if is_removed and _owns_consumer(before.mirror) else ()
    present: dict[tuple[str, str], list[StreamSource]] = {}
    for source in after.sources if after is not None else ():
        present.setdefault((source.name, source.external.api), []).append(source)
    removed = []
    for source in filter(_owns_consumer, before.sources):
        if source not in present.get((source.name, source.external.api), ()):
            removed.append(source)
    return removed


def _owns_consumer(source: StreamSource) -> bool:
    """An existing consumer is its creator's, and a hub manages those of its enrolled sites."""
    return not source.consumer.name and source.external.api != MIRROR_API
