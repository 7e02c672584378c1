"""Creates, changes, purges and deletes streams and buckets."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final

from natsfleet.monitor.console.login.applied import report_applied
from natsfleet.monitor.console.login.bystanders import find_letter_senders, join_names
from natsfleet.monitor.console.login.keys import read_subjects
from natsfleet.monitor.console.login.messages import find_seq_at
from natsfleet.monitor.console.login.requests import Change, Count, Impact, Outcome, check_name, send_once
from natsfleet.monitor.console.settings import check_one_filter, display_name, parse_settings
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream, retry
from natsfleet.shared.net.jetstream import StreamInfo, StreamState
from natsfleet.shared.problems.formatting import format_bytes
from natsfleet.shared.wire.buckets import StreamKind, classify_config
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.typed_values import spell_duration

HISTORY_MAX: Final = 64
_BUCKET: Final = {"discard": "new", "allow_rollup_hdrs": True, "allow_direct": True}


class _State(StreamState, frozen=True):
    num_subjects: int = 0
    consumer_count: int = 0


class _Info(StreamInfo, frozen=True):
    state: _State


async def _read_info(api: JetStream, stream: str) -> _Info:
    return await api.read(_Info, f"STREAM.INFO.{check_name(stream)}")


async def check_same_stream(api: JetStream, stream: str, created: str) -> None:
    if created and (await api.stream(check_name(stream))).created != created:
        raise CommandError(f"{stream} has been created anew since it was shown; nothing was removed")


def _check_history(kind: StreamKind, config: JsonObject) -> None:
    if kind == "keys" and config.get("max_msgs_per_subject", 1) > HISTORY_MAX:
        raise CommandError(f"clients support at most {HISTORY_MAX} revisions per key")


def _describe_shorter_window(config: JsonObject, new: JsonObject) -> str:
    """Return a sentence if the duplicate window has to follow a new maximum age. The server refuses a longer one."""
    age_ns = new.get("max_age", 0)
    window_ns = config.get("duplicate_window", 0)
    if "duplicate_window" in new or not 0 < age_ns < window_ns:
        return ""
    return (
        f"The duplicate window shrinks from {spell_duration(window_ns)} to {spell_duration(age_ns)}, "
        "because it cannot exceed the maximum age."
    )


async def _count_messages(api: JetStream, info: StreamInfo, subject: str, noun: str) -> str:
    """Return how many messages a stream has on a subject, such as `2 messages`."""
    if check_one_filter(subject) == ">":
        return counted(info.state.messages, noun)
    page = await read_subjects(api, info.name, subject)
    count, unlisted = sum(page.state.subjects.values()), page.total - len(page.state.subjects)
    return "at least " * bool(unlisted) + counted(count + unlisted, noun)


class CreateStream(Change, frozen=True, tag="create_stream"):
    name: str
    kind: StreamKind = "stream"
    settings: Mapping[str, str] = {}

    def describe(self) -> str:
        return f"create {'stream' if self.kind == 'stream' else 'bucket'} {self.name!r}"

    async def run(self, api: JetStream) -> Outcome:
        name, config = check_name(self.name.strip()), JsonObject()
        if self.kind != "stream" and not (name.isascii() and name.replace("-", "a").replace("_", "a").isalnum()):
            raise CommandError("a bucket's name may have only letters, digits, - and _")
        if self.kind == "keys":
            config = {
                "name": f"KV_{name}",
                "subjects": [f"$KV.{name}.>"],
                "max_msgs_per_subject": 1,
                "deny_delete": True,
                "allow_msg_ttl": True,
            }
        elif self.kind == "objects":
            config = {"name": f"OBJ_{name}", "subjects": [f"$O.{name}.C.>", f"$O.{name}.M.>"]}
        config = {"name": name} | (config and config | _BUCKET) | parse_settings(self.kind, self.settings)
        _check_history(self.kind, config)
        stored = (await send_once(api, f"STREAM.CREATE.{config['name']}", config)).config
        success = f"{name} now exists with these settings."
        age_ns = stored.get("max_age", 0)
        is_window_default = self.kind == "stream" and not config.get("duplicate_window")
        if is_window_default and age_ns and stored.get("duplicate_window") == age_ns:
            success += f" Its duplicate window is {spell_duration(age_ns)}, because it cannot exceed the maximum age."
        return report_applied(self.kind, success, wanted=config, stored=stored)


class UpdateStream(Change, frozen=True, tag="update_stream"):
    """Changes the given settings, and keeps all others as they are on the server."""

    stream: str
    settings: Mapping[str, str] = {}

    def describe(self) -> str:
        return f"change {self.stream} with {dict(self.settings)}"

    async def assess(self, api: JetStream) -> Impact | None:
        info = await _read_info(api, self.stream)
        new = parse_settings(classify_config(info.config), self.settings)
        state, losses = info.state, list[str]()
        config = info.config | new
        # A stream that discards new messages stays above a lowered limit, until it is told to discard old ones.
        limits = config if config.get("discard") == "old" and new.keys() & {"discard", "max_msgs", "max_bytes"} else {}
        if 0 < (limit := limits.get("max_msgs", 0)) < state.messages:
            losses.append(f"the oldest {counted(state.messages - limit, 'message')}")
        if 0 < (limit := limits.get("max_bytes", 0)) < state.bytes:
            losses.append(f"the oldest {format_bytes(state.bytes - limit)}")
        if limit := new.get("max_age", 0):
            kept = await find_seq_at(api, self.stream, datetime.now(UTC) - timedelta(microseconds=limit // 1000))
            if count := min(kept - state.first_seq, state.messages) if kept else state.messages:
                losses.append(f"up to {counted(count, 'message that is', 'messages that are')} too old")
        limit, old_limit = new.get("max_msgs_per_subject", 0), info.config.get("max_msgs_per_subject", 0)
        if limit > 0 and not 0 < old_limit <= limit and (count := state.messages - state.num_subjects):
            losses.append(
                f"up to {counted(count, 'earlier message of its subject', 'earlier messages of their subjects')}"
            )
        if state.messages and (count := info.config.get("num_replicas", 1) - max(config.get("num_replicas", 1), 1)) > 0:
            losses.append(f"{count} of the copies of {counted(state.messages, 'message')}")
        # A bucket's form has no duplicate window, so only its outcome mentions it.
        window = _describe_shorter_window(info.config, new) if classify_config(info.config) == "stream" else ""
        if losses:
            text = f"The new settings remove {' and '.join(losses)}. {window}"
            return Impact(text.rstrip(), display_name(info.config))
        return Impact(window, "") if window else None

    async def run(self, api: JetStream) -> Outcome:
        info = await api.stream(check_name(self.stream))
        kind = classify_config(info.config)
        new = parse_settings(kind, self.settings)
        _check_history(kind, new)
        if new.get("subjects") == [] and not info.has_origin:  # The server would make its name the only subject.
            raise CommandError("Subjects: a stream without a mirror or sources needs at least one; nothing was changed")
        config = info.config | new
        window = _describe_shorter_window(info.config, new)
        if window:
            config["duplicate_window"] = config["max_age"]
        stored = (await send_once(api, f"STREAM.UPDATE.{self.stream}", config)).config
        outcome = report_applied(kind, "The server has applied the settings.", wanted=new, stored=stored)
        return Outcome(f"{outcome.outcome} {window}", is_warning=True) if window else outcome


class DeleteStream(Change, frozen=True, tag="delete_stream"):
    """If `created` is set, the stream must be from that time."""

    stream: str
    created: str = ""

    def describe(self) -> str:
        return f"delete {self.stream}"

    async def assess(self, api: JetStream) -> Impact:
        state = (info := await _read_info(api, self.stream)).state
        contents = f"{counted(state.messages, 'message')} of {format_bytes(state.bytes)}"
        contents += f" and {counted(state.consumer_count, 'consumer')}"
        text = f"This removes {contents} for good."
        senders = await find_letter_senders(api, self.stream)
        if senders.names:
            text += f" It gets the dead letters of {join_names(senders.names)}, which will wait until it exists again."
        if not senders.is_complete:
            text += " Not all consumers could be checked for whether they send their dead letters to it."
        return Impact(text, display_name(info.config), {"created": info.created})

    async def run(self, api: JetStream) -> Outcome:
        await check_same_stream(api, self.stream, self.created)
        await send_once(api, f"STREAM.DELETE.{check_name(self.stream)}")
        return Outcome(f"{self.stream} is deleted.")


class Purge(Change, frozen=True, tag="purge"):
    """Keeps the messages from the sequence `before` on, if that is set. In a bucket, `key` stands for a subject."""

    stream: str
    subject: str = ""
    key: str = ""
    before: Count = 0
    created: str = ""

    @property
    def _filter(self) -> str:
        return f"$KV.*.{self.key}" if self.key else self.subject

    def describe(self) -> str:
        return f"purge {self.stream}" + f" on {self._filter!r}" * bool(self._filter)

    async def assess(self, api: JetStream) -> Impact:
        info = await api.stream(check_name(self.stream))
        count = await _count_messages(api, info, self._filter, "revision" if self.key else "message")
        if self.key:
            extent = f"of the key {self.key}"
        elif self.subject:
            extent = f"of {info.state.messages:,}, those on {self.subject},"
        else:
            extent = f"({format_bytes(info.state.bytes)})"
        fields: dict[str, int | str] = {"before": info.state.last_seq + 1, "created": info.created}
        return Impact(f"This removes {count} {extent} for good.", display_name(info.config), fields)

    async def run(self, api: JetStream) -> Outcome:
        check_one_filter(self._filter)
        try:
            purged = await self._purge(api)
        except ApiError as error:
            # A purge that a preview has bounded can be repeated, as it must be if its leader has just gone.
            if error.err_code != ErrorCode.UNAVAILABLE or not (self.before and self.created):
                raise
            await retry(lambda: self._purge(api))
            return Outcome("The messages of the preview were deleted.")
        return Outcome(f"{counted(purged, 'message was', 'messages were')} deleted.")

    async def _purge(self, api: JetStream) -> int:
        await check_same_stream(api, self.stream, self.created)
        body = {name: value for name, value in (("filter", self._filter), ("seq", self.before)) if value}
        response = await send_once(api, f"STREAM.PURGE.{check_name(self.stream)}", body or None)
        return response.purged


class MoveLeader(Change, frozen=True, tag="move_leader"):
    stream: str

    def describe(self) -> str:
        return f"move the leader of {self.stream}"

    async def run(self, api: JetStream) -> Outcome:
        await send_once(api, f"STREAM.LEADER.STEPDOWN.{check_name(self.stream)}")
        return Outcome("The leader has stepped down.")
