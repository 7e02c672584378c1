"""What the scale benchmark multiplies, and what it measures at each size. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from bench.jetstream import operations
from bench.jetstream.operations import Operation


@dataclass(frozen=True, slots=True, kw_only=True)
class Dimension:
    """Numbered objects of one kind. The stream S0 always exists."""

    noun: str
    default_sizes: tuple[int, ...]
    # The number of the first object that has to be created.
    first: int
    create: Operation
    # Stores a message for an object.
    publish: Operation
    # Succeeds only while an object has a leader.
    check: Operation
    # An object's first info costs more than later ones, so it is measured separately.
    info: Operation
    # Operations that are spread over all objects, by name.
    timed: Mapping[str, Operation]


def streams(replicas: int) -> Dimension:
    """Return the dimension of streams in one account."""
    publish = operations.publish("s{n}.x")
    return Dimension(
        noun="stream",
        default_sizes=(1_000, 10_000),
        first=1,
        create=operations.create_stream(replicas),
        publish=publish,
        check=publish,
        info=operations.STREAM_INFO,
        timed={
            "publish": publish,
            "stream info": operations.STREAM_INFO,
            "stream by subject": operations.STREAM_BY_SUBJECT,
            "account info": operations.ACCOUNT_INFO,
            "create and delete consumer": operations.CREATE_AND_DELETE_CONSUMER,
        },
    )


def consumers() -> Dimension:
    """Return the dimension of durable consumers with distinct filters on one stream."""
    publish = operations.publish("s0.{n}")
    return Dimension(
        noun="consumer",
        default_sizes=(5_000, 50_000),
        first=0,
        create=operations.CREATE_CONSUMER,
        publish=publish,
        check=operations.CONSUMER_INFO,
        info=operations.CONSUMER_INFO,
        timed={
            "publish": publish,
            "consumer info": operations.CONSUMER_INFO,
            "account info": operations.ACCOUNT_INFO,
            "create and delete consumer": operations.CREATE_AND_DELETE_CONSUMER,
        },
    )
