"""Creates, updates and activates staged streams. The caller holds the assigner's lock.

These are variants of `STREAM.CREATE`, `STREAM.UPDATE` and `STREAM.DELETE`, so a user needs the same permissions for them.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

import re
from typing import Final

from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.meta_leader.assignments import Creation, StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.staging_rules import StagingRules
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_json
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.staging import build_replacement_config, remove_marker
from natsfleet.shared.backup.plans import STAGING_HEADER, Activation, Staging
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

_HEADER: Final = re.compile(rb"(?m)^%b:([^\r\n]*)" % STAGING_HEADER)


def parse_activation(body: bytes) -> Activation:
    """Decode the body of a `STREAM.DELETE`, which is otherwise expected to be empty."""
    try:
        return decode_json(body, Activation)
    except InvalidJsonError:
        raise ApiError(ErrorCode.EMPTY_REQUEST_EXPECTED) from None


def _parse_staging(headers: bytes) -> Staging:
    try:
        return decode_json(found[1], Staging) if (found := _HEADER.search(headers)) else Staging()
    except InvalidJsonError as error:
        raise invalid_json(str(error)) from None


class StagedStreams:
    """Every request can be repeated."""

    def __init__(
        self, assigner: StreamAssigner, capacity: Capacity, selector: PeerSelector, settings: NodeSettings
    ) -> None:
        self._assigner = assigner
        self._capacity = capacity
        self._selector = selector
        self._settings = settings

    def _rules(self, request: Request) -> StagingRules:
        account, is_granted = request.account, request.is_granted
        return StagingRules(account, self._capacity, self._selector, self._settings, is_granted=is_granted)

    async def create(self, request: Request, config: StreamConfig) -> Creation:
        """Create a staged stream, unless it exists with this configuration."""
        account, rules, staging = request.account, self._rules(request), _parse_staging(request.headers)
        config = rules.normalize(config)
        wanted = (build_replacement_config(config), remove_marker(config)) if staging.is_replacement else (config, None)
        existing = account.streams.get(wanted[0].name)
        if existing is not None and (existing.config, existing.assignment.final_config) == wanted:
            return Creation(existing, is_new=False)
        request.read_scope.check_stream(config, account.streams)
        entry = rules.plan_create(config, staging, created=request.now, reply=request.reply)
        return Creation(await self._assigner.create_staged(account, entry), is_new=True)

    def validate_update(self, request: Request, staged: Stream, config: StreamConfig) -> StreamConfig:
        """Return the configuration after an update. One without the marker activates the stream."""
        config = self._rules(request).check_update(staged, config)
        request.read_scope.check_stream(config, request.account.streams)
        return config

    async def replace(self, request: Request, activation: Activation) -> AssignmentChange | None:
        """Delete the stream in the request's subject, if it exists, and activate its replacement in the same commit.

        Return None if an earlier request has done that.
        """
        account, name = request.account, request.args[0]
        if (live := account.streams.get(name)) is not None and live.created == activation.replacement_created:
            return None
        staged = account.replacements.get(name)
        config = staged.assignment.final_config if staged else None
        if staged is None or config is None or staged.created != activation.replacement_created:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND, "the stream has no such replacement")
        self._rules(request).check_replace(staged, config)
        return await self._assigner.replace(account, staged, live=live)
