"""Keeps the consumer in which a site's commands wait. See docs/design/identity.md#commands-for-sites."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from natsfleet.router.jetstream.client import JetStreamClient, RejectedError
from natsfleet.shared.config.options.declarations import SiteCommands
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.net.jetstream import ConsumerInfo
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.copy_requests import CopyRequest
from natsfleet.shared.wire.edge import format_command_consumer, format_command_delivery
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.lines import encode_headers
from natsfleet.shared.wire.times import rfc3339

HEARTBEAT_NS: Final = 10 * SECOND
_ASK_FOR_IDENTITY: Final = {"Nats-Stream-Identity": "unknown"}
"""The response then names the stream's history, by which the site notices a stream that was created again."""


class _Stored(msgspec.Struct, frozen=True):
    seq: int


class _Found(msgspec.Struct, frozen=True):
    message: _Stored


class CommandQueue:
    """The commands of the site that has this record. Methods raise StoreError."""

    def __init__(self, client: JetStreamClient, commands: SiteCommands, record: SiteRecord) -> None:
        self._client = client
        self._stream = commands.hub.name
        self._consumer = format_command_consumer(record.name)
        self._record = record
        self._lasting_filters = [f"{commands.prefix}.all.>", f"{commands.prefix}.site.{record.name}.>"]
        self._group_filters = [f"{commands.prefix}.group.{record.group}.>"] if record.group else []

    async def provide(self, *, is_new_site: bool = False) -> None:
        """Create the consumer, or move it to the site's group.

        A new site gets only later commands. If another lacks its consumer, it gets those since it was added.
        """
        # The end is read first, so that it precedes any command that follows another router's change of the filters.
        end_seq = (await self._client.stream(self._stream)).state.last_seq + 1
        info = await self._client.find(
            ConsumerInfo, f"CONSUMER.INFO.{self._stream}.{self._consumer}", missing=ErrorCode.CONSUMER_NOT_FOUND
        )
        filters = self._lasting_filters + self._group_filters
        if info is None:
            since = {"start_time": rfc3339(self._record.added_s * SECOND)}
            start_seq = end_seq if is_new_site else await self._find_first(since, end_seq=end_seq)
            await self._create(self._build_config(filters, start_seq))
        elif sorted(info.config.get("filter_subjects") or ()) != sorted(filters):
            await self._skip_to_waiting(info, end_seq=end_seq)
            await self._create(info.config | {"filter_subjects": filters})

    async def resume(self, *, with_history: bool = False) -> Delivery | None:
        """Deliver again from the first command that the site has not confirmed. Return JetStream's response, if any."""
        with suppress(RejectedError):  # The response tells the site that the stream or the consumer is missing.
            await self.provide()
        subject = f"{self._client.prefix}CONSUMER.RESET.{self._stream}.{self._consumer}"
        fields = _ASK_FOR_IDENTITY | CopyRequest().to_header() if with_history else _ASK_FOR_IDENTITY
        found = await self._client.request(
            subject, b"", headers=encode_headers(fields), timeout_s=self._client.timeout_s
        )
        return found[0] if found else None

    async def _skip_to_waiting(self, info: ConsumerInfo, *, end_seq: int) -> None:
        """Pass over what the new group has got before the first command that still waits for the site."""
        start_seq = end_seq
        for subject in self._lasting_filters:
            request = {"seq": info.ack_floor.stream_seq + 1, "next_by_subj": subject}
            start_seq = await self._find_first(request, end_seq=start_seq)
        if start_seq > info.ack_floor.stream_seq + 1:
            await self._client.call(f"CONSUMER.RESET.{self._stream}.{self._consumer}", {"seq": start_seq})

    async def _find_first(self, request: JsonObject, *, end_seq: int) -> int:
        endpoint = f"STREAM.MSG.GET.{self._stream}"
        found = await self._client.find(_Found, endpoint, request, missing=ErrorCode.MESSAGE_NOT_FOUND)
        return end_seq if found is None else min(found.message.seq, end_seq)

    def _build_config(self, filters: list[str], start_seq: int) -> JsonObject:
        return {
            "durable_name": self._consumer,
            "description": f"The commands for the edge site {self._record.name}.",
            "deliver_subject": format_command_delivery(self._record.name),
            "deliver_policy": "by_start_sequence",
            "opt_start_seq": start_seq,
            "filter_subjects": filters,
            "ack_policy": "flow_control",
            "flow_control": True,
            "idle_heartbeat": HEARTBEAT_NS,
            # It is then no stalled consumer while the site is away.
            "sourcing": True,
        }

    async def _create(self, config: JsonObject) -> None:
        body = {"stream_name": self._stream, "config": config}
        await self._client.call(f"CONSUMER.CREATE.{self._stream}.{self._consumer}", body)
