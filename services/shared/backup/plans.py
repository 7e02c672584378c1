"""The requests with which `natsfleet restore` and `natsfleet migrate` plan, stage and activate streams.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

import hashlib
import re
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct, field
from msgspec.structs import astuple

from natsfleet.shared.wire.jetstream_values import ErrorInfo

PLAN_BYTES_MAX: Final = 64 << 20
"""Enough for the configurations of about 80,000 streams in one account."""
STAGING_HEADER: Final = b"Natsfleet-Staging"
_NAME_BYTES_KEPT: Final = 200
_REPLACEMENT_NAME: Final = re.compile(r"restoring-[0-9a-f]{16}-")

_Size: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 62)]


class NodeLoad(Struct):
    """A node's streams, how many of them are replicated, and the bytes that they reserve."""

    streams: int = 0
    ha_assets: int = 0
    memory_bytes: int = 0
    file_bytes: int = 0

    def at_least(self, other: NodeLoad) -> NodeLoad:
        """Return the larger of each pair of numbers."""
        return NodeLoad(*map(max, astuple(self), astuple(other)))


class NodeShare(Struct):
    """What planned streams add to a node. The numbers are negative where they free more than they take."""

    load: NodeLoad = field(default_factory=NodeLoad)
    memory_bytes: int = 0
    file_bytes: int = 0


class PlannedStream(Struct, frozen=True):
    """`config` is JSON. With `deletes_first`, the stream that has the name now is deleted before any is staged."""

    config: bytes
    stored_bytes: _Size
    deletes_first: bool = False


class PlannedConsumer(Struct, frozen=True):
    """`config` is JSON."""

    stream: str
    name: str
    config: bytes


class PlanRequest(Struct, frozen=True):
    """The MessagePack body of `STREAM.PLAN`. It lists the streams in the order in which they will be staged and activated.

    `shares` comes from the plan of the previous account. Consumers do not depend on each other or on a plan, so they
    can be sent in requests of their own.
    """

    streams: list[PlannedStream] = []
    consumers: list[PlannedConsumer] = []
    shares: dict[int, NodeShare] = {}
    reads_back: bool = False
    """The sender will verify the streams with `STREAM.EXPORT`, which a user with restricted reads may not do."""


class Staging(Struct, frozen=True, omit_defaults=True):
    """Where a stream is staged. It is the JSON value of the header `Natsfleet-Staging` in `STREAM.CREATE`.

    A stream that `is_replacement` has a temporary name and no subjects until it is activated. The meta leader prefers
    `peers`, as long as they meet the rules of placement.
    """

    is_replacement: bool = False
    peers: list[int] = []


class StreamPlan(Struct, frozen=True, omit_defaults=True):
    """`displaces` names the streams that have some of its subjects, and have replacements without them."""

    error: ErrorInfo | None = None
    staging: Staging = Staging()
    displaces: list[str] = []


class Plan(Struct, frozen=True):
    """The response to `STREAM.PLAN`. `streams` has the order of the request, and `now` is the meta leader's time."""

    now: str
    streams: list[StreamPlan]
    consumer_errors: dict[str, str]
    """Why a consumer is refused, by the name of its stream."""
    shares: dict[int, NodeShare]


class Activation(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a `STREAM.DELETE` that puts the stream's replacement in its place. That has this creation time."""

    replacement_created: str


def name_replacement(name: str) -> str:
    """Return the temporary name of a stream's replacement. It does not start like the name of a bucket."""
    encoded = name.encode()
    return f"restoring-{hashlib.sha256(encoded).hexdigest()[:16]}-{encoded[:_NAME_BYTES_KEPT].decode(errors='ignore')}"


def is_replacement_name(name: str) -> bool:
    return _REPLACEMENT_NAME.match(name) is not None
