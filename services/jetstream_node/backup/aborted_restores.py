"""Answers the client of a restore if the meta leader that ran it has failed. No other node would know whom to answer."""

from __future__ import annotations

from typing import Final

import trio
from msgspec import Struct

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.schema.errors import ApiError, unavailable
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.engine.operations import META
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.shared.wire.json_text import encode_json

POLL_S: Final = 0.5


class RestoreNotice(Struct, frozen=True):
    """The meta leader has begun to restore into `group`, and the client waits on `reply`."""

    group: int
    reply: str


class _Failure(Struct, frozen=True, kw_only=True):
    type: str = "io.nats.jetstream.api.v1.stream_create_response"
    error: ErrorInfo


def build_abort_error() -> ApiError:
    """Return the error for a restore that a change of leader has ended."""
    return unavailable("the stream or the cluster lost its leader, so the restore was aborted; run it again")


class RestoreWatch:
    """Follows the restores that another node runs."""

    def __init__(self, registry: Registry, leaders: LeaderTracker, publisher: Publisher) -> None:
        self._registry = registry
        self._leaders = leaders
        self._publisher = publisher

    async def follow(self, notice: RestoreNotice) -> None:
        """Wait until the restore has ended, and answer its client if a later meta leader has deleted the stream."""
        term, account = self._leaders.term(META), None
        while (registered := self._registry.by_group.get(notice.group)) is not None:
            account, stream = registered
            if not stream.assignment.restorer:
                return
            await trio.sleep(POLL_S)
        if account is not None and self._leaders.term(META) != term:
            response = encode_json(_Failure(error=build_abort_error().info))
            self._publisher.publish(account.number, notice.reply.encode(), response)
