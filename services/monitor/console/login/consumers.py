"""Creates, changes, pauses, rewinds and deletes consumers."""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import datetime
from typing import Annotated

from msgspec import Meta

from natsfleet.monitor.console.login.applied import report_applied
from natsfleet.monitor.console.login.messages import find_seq_at
from natsfleet.monitor.console.login.requests import Change, Count, Impact, Outcome, check_name, send_once
from natsfleet.monitor.console.settings import parse_settings
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.net.jetstream import ConsumerInfo
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.times import SECOND_NS, rfc3339


class _Info(ConsumerInfo, frozen=True):
    num_pending: int = 0


class _ConsumerChange(Change, frozen=True):
    stream: str
    consumer: str

    def describe(self) -> str:
        verb = str(self.__struct_config__.tag).removesuffix("_consumer")
        return f"{verb} consumer {self.consumer!r} of {self.stream}"

    def _endpoint(self, operation: str) -> str:
        return f"CONSUMER.{operation}.{check_name(self.stream)}.{check_name(self.consumer)}"

    async def _info(self, api: JetStream) -> _Info:
        return await api.read(_Info, self._endpoint("INFO"))

    async def _retention_note(self, api: JetStream) -> str:
        """Return what happens to the messages that this consumer no longer waits for, if anything."""
        retention = (await api.stream(check_name(self.stream))).config.get("retention")
        return "" if retention == "limits" else " The stream can then remove those that no other consumer waits for."

    async def _save(self, api: JetStream, config: JsonObject, settings: Mapping[str, str], action: str) -> Outcome:
        new = parse_settings("consumer", settings)
        if "ack_wait" in new and config.get("backoff"):
            raise CommandError(
                "Wait for an ack: this consumer has a backoff, which sets that time; nothing was changed"
            )
        if (filters := new.get("filter_subjects")) is not None:
            only = filters[0] if len(filters) == 1 else ""
            new |= {"filter_subject": only, "filter_subjects": [] if only else filters}
        config = config | new
        # Permissions can allow one filter alone, if it is in the request's subject.
        suffix = f".{only}" if (only := config.get("filter_subject")) else ""
        response = await send_once(
            api, self._endpoint("CREATE") + suffix, {"stream_name": self.stream, "config": config, "action": action}
        )
        is_new = action == "create"
        success = (
            f"{self.consumer} now exists with these settings." if is_new else "The server has applied the settings."
        )
        return report_applied("consumer", success, wanted=new, stored=response.config)


class CreateConsumer(_ConsumerChange, frozen=True, tag="create_consumer"):
    settings: Mapping[str, str] = {}

    async def run(self, api: JetStream) -> Outcome:
        return await self._save(api, {"durable_name": self.consumer, "ack_policy": "explicit"}, self.settings, "create")


class UpdateConsumer(_ConsumerChange, frozen=True, tag="update_consumer"):
    settings: Mapping[str, str] = {}

    async def assess(self, api: JetStream) -> Impact | None:
        new, info, note = (
            parse_settings("consumer", self.settings),
            await self._info(api),
            await self._retention_note(api),
        )
        waiting = counted(info.num_pending + info.num_ack_pending, "waiting message")
        effects = []
        if new.get("filter_subjects") and note and info.num_pending + info.num_ack_pending:
            effects.append(f"It no longer waits for those of its {waiting} that the new filter leaves out.")
        if new.get("inactive_threshold"):
            effects.append(f"Once no client has read it for that long, it is removed with its position and {waiting}.")
        return Impact(" ".join(effects) + note, self.consumer) if effects else None

    async def run(self, api: JetStream) -> Outcome:
        return await self._save(api, (await self._info(api)).config, self.settings, "update")


class DeleteConsumer(_ConsumerChange, frozen=True, tag="delete_consumer"):
    async def assess(self, api: JetStream) -> Impact:
        info = await self._info(api)
        backlog = f"{info.num_pending:,} undelivered and {counted(info.num_ack_pending, 'unacknowledged message')}"
        return Impact(f"This removes its position, with {backlog}.{await self._retention_note(api)}", self.consumer)

    async def run(self, api: JetStream) -> Outcome:
        await send_once(api, self._endpoint("DELETE"))
        return Outcome(f"{self.consumer} is deleted.")


class Pause(_ConsumerChange, frozen=True, tag="pause"):
    """Pauses a consumer, or resumes it with 0 minutes."""

    minutes: Annotated[int, Meta(ge=0, le=10_000_000)]

    def describe(self) -> str:
        consumer = f"consumer {self.consumer} of {self.stream}"
        return f"pause {consumer} for {counted(self.minutes, 'minute')}" if self.minutes else f"resume {consumer}"

    async def run(self, api: JetStream) -> Outcome:
        until = rfc3339((int(time.time()) + 60 * self.minutes) * SECOND_NS)
        await send_once(api, self._endpoint("PAUSE"), {"pause_until": until} if self.minutes else None)
        return Outcome(f"The consumer is paused until {until}." if self.minutes else "The consumer is not paused.")


class Rewind(_ConsumerChange, frozen=True, tag="rewind"):
    """Lets a consumer go on at a sequence, or at the first message from a time on."""

    seq: Count = 0
    since: datetime | None = None

    def describe(self) -> str:
        return f"{super().describe()} to {self.since or self.seq}"

    async def assess(self, api: JetStream) -> Impact:
        seq, info, state = await self._find_seq(api), await self._info(api), (await api.stream(self.stream)).state
        repeated, skipped = (
            info.delivered.stream_seq + 1 - max(seq, state.first_seq),
            seq - 1 - info.ack_floor.stream_seq,
        )
        effects = [f"gets up to {counted(repeated, 'message')} again"] * (repeated > 0)
        effects += [f"skips up to {counted(skipped, 'message')} that it has not acknowledged"] * (skipped > 0)
        text = f"From sequence {seq:,} on, the consumer {' and '.join(effects) or 'goes on as before'}."
        return Impact(text + (await self._retention_note(api) if skipped > 0 else ""), self.consumer)

    async def run(self, api: JetStream) -> Outcome:
        response = await send_once(api, self._endpoint("RESET"), {"seq": (seq := await self._find_seq(api))})
        return Outcome(
            f"The consumer goes on at sequence {seq:,}, with {counted(response.num_pending, 'message')} to deliver."
        )

    async def _find_seq(self, api: JetStream) -> int:
        if bool(self.seq) == bool(self.since):
            raise CommandError("give either a sequence or a time")
        end = (await api.stream(check_name(self.stream))).state.last_seq + 1
        if self.seq > end:
            raise CommandError(f"the stream ends at sequence {end - 1:,}")
        return self.seq if self.since is None else await find_seq_at(api, self.stream, self.since) or end
