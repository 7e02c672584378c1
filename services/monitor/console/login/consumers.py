"""Creates, changes, pauses, rewinds and deletes consumers."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime

from natsfleet.monitor.console.login.applied import report_applied
from natsfleet.monitor.console.login.messages import find_seq_at
from natsfleet.monitor.console.login.requests import Change, Impact, Outcome, check_name, send_once
from natsfleet.monitor.console.settings import DEAD_LETTER_STREAM, parse_field, parse_pause, parse_settings
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.net.jetstream import ConsumerInfo
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_values import CAUSES_KEY, TARGET_KEY
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.times import SECOND_NS, rfc3339
from natsfleet.shared.wire.typed_values import parse_count, spell_duration


class _Info(ConsumerInfo, frozen=True):
    num_pending: int = 0


async def _set_letter_target(api: JetStream, config: JsonObject, target: str) -> JsonObject:
    """Return the consumer's metadata with this stream for its dead letters, or with none."""
    metadata = dict(config.get("metadata") or {})
    if not target:
        metadata.pop(TARGET_KEY, None)
        metadata.pop(CAUSES_KEY, None)
        return metadata
    with suppress(ApiError):  # The user need not be allowed to see it.
        if await api.find_stream(check_name(target)) is None:
            raise CommandError(f"there is no stream {target} for the dead letters; create it first")
    return metadata | {TARGET_KEY: target}


async def _describe_stray_filters(api: JetStream, stream: str, filters: Sequence[str]) -> str:
    """Name the filters that match none of the stream's subjects, or return an empty string.

    They are not refused, because dead letters and older messages can have other subjects.
    """
    if not filters:
        return ""
    try:
        info = await api.stream(stream)
    except CommandError:  # The user need not be allowed to see it.
        return ""
    if info.has_origin or info.config.get("subject_transform"):
        return ""
    subjects = info.config.get("subjects") or []
    stray = list[str]()
    for each in filters:
        if not any(overlap(each, subject) for subject in subjects):
            stray.append(each)
    if not stray:
        return ""
    return f"{stream} does not listen on {' or '.join(stray)}, but only on {' '.join(subjects)}"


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
        if DEAD_LETTER_STREAM in new:
            new["metadata"] = await _set_letter_target(api, config, new.pop(DEAD_LETTER_STREAM))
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
        outcome = report_applied("consumer", success, wanted=new, stored=response.config)
        stray = await _describe_stray_filters(api, self.stream, filters or [])
        if stray:
            return Outcome(f"{outcome.outcome} Check its filter: {stray}", is_warning=True)
        return outcome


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
            filters = " or ".join(new["filter_subjects"])
            effects.append(f"It no longer waits for those of its {waiting} that are not on {filters}.")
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
    duration: str

    def describe(self) -> str:
        return f"{super().describe()} for {self.duration!r}"

    async def run(self, api: JetStream) -> Outcome:
        pause_ns = parse_pause(self.duration)
        until = rfc3339(int(time.time()) * SECOND_NS + pause_ns)
        await send_once(api, self._endpoint("PAUSE"), {"pause_until": until})
        return Outcome(f"The consumer is paused for {spell_duration(pause_ns)}.")


class Resume(_ConsumerChange, frozen=True, tag="resume"):
    async def run(self, api: JetStream) -> Outcome:
        await send_once(api, self._endpoint("PAUSE"))
        return Outcome("The consumer is not paused.")


class Rewind(_ConsumerChange, frozen=True, tag="rewind"):
    """Lets a consumer go on at a sequence, or at the first message from a time on."""

    seq: int | str = ""
    since: datetime | None = None

    def describe(self) -> str:
        return f"{super().describe()} to {self.since or repr(self.seq)}"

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
        seq = parse_field(parse_count, str(self.seq)) if self.seq else 0
        if bool(seq) == bool(self.since):
            raise CommandError("give either a sequence or a time")
        end = (await api.stream(check_name(self.stream))).state.last_seq + 1
        if seq > end:
            raise CommandError(f"the stream ends at sequence {end - 1:,}")
        return seq if self.since is None else await find_seq_at(api, self.stream, self.since) or end
