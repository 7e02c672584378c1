"""Operations that report on many streams at once (`engine/drive/src/replicas/summaries.rs`)."""

from __future__ import annotations

from collections.abc import Sequence

from services.shared.engine.operations import Operation


class LocalUsage(Operation, frozen=True):
    """Get the bytes in this node's replicas, by account."""


class StreamSizes(Operation, frozen=True):
    """Get the stored bytes of streams, by group."""

    groups: Sequence[int]


class StreamStates(Operation, frozen=True):
    """Get the `state` of stream info, by group."""

    groups: Sequence[int]


class GroupStatuses(Operation, frozen=True):
    """Get the local Raft status of groups."""

    groups: Sequence[int]
