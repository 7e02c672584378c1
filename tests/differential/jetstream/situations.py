"""Conditions on what has happened in a sequence so far. They narrow an accepted difference to its cause."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeAlias

import msgspec

from tests.differential.jetstream.fields import FUTURE
from tests.differential.jetstream.operations import Ack, Api, Json, Operation, Publish, Restart, label


class Step(msgspec.Struct):
    """An operation, with nats-server's replies and the info of its streams and consumers before and after."""

    operation: Operation
    before: dict[str, Json]
    after: dict[str, Json] = {}
    replies: list[Json] = []
    advisories: set[str] = set()
    """The kinds of nats-server's advisories, such as `MAX_DELIVERIES`."""


class Update(msgspec.Struct, frozen=True):
    """The info of a stream or consumer before and after its configuration changed."""

    before: Json
    after: Json

    def changes(self, *fields: str) -> bool:
        """Return whether any of these configuration fields differs."""
        return any(self.before["config"].get(name) != self.after["config"].get(name) for name in fields)


class History(msgspec.Struct, frozen=True):
    """The steps up to and including the one that is being compared."""

    nodes: int
    steps: list[Step] = []

    def infos(self, kind: str) -> Iterator[Json]:
        """Yield every info of a `STREAM` or `CONSUMER` that existed."""
        for step in self.steps:
            yield from (info for call, info in step.after.items() if call.startswith(kind) and "config" in info)

    def has(self, kind: str, **values: Json) -> bool:
        """Return whether a stream or consumer had these values in its configuration. `True` stands for any but zero."""
        return any(
            all(
                bool(info["config"].get(name)) if value is True else info["config"].get(name) == value
                for name, value in values.items()
            )
            for info in self.infos(kind)
        )

    def updates(self, kind: str) -> Iterator[Update]:
        """Yield the accepted changes of streams or consumers."""
        for step in self.steps:
            for call, after in step.after.items():
                before = step.before.get(call, {})
                if call.startswith(kind) and "config" in before and after.get("config") not in (None, before["config"]):
                    yield Update(before, after)

    def did(self, operation: str) -> list[Step]:
        """Return the steps with this label."""
        return [step for step in self.steps if label(step.operation) == operation]


Situation: TypeAlias = Callable[[History], object]


def _filters(info: Json) -> list[str]:
    config = info["config"]
    return config.get("filter_subjects") or ([config["filter_subject"]] if config.get("filter_subject") else [])


def always(_: History) -> bool:
    return True


def is_clustered(history: History) -> bool:
    return history.nodes > 1


def has_replicated_memory_stream(history: History) -> bool:
    return is_clustered(history) and history.has("STREAM", storage="memory")


def limits_replicated_memory_stream(history: History) -> bool:
    return has_replicated_memory_stream(history) and any(
        info["config"]["max_bytes"] > 0 for info in history.infos("STREAM")
    )


def reports_unstored_positions(history: History) -> bool:
    in_memory = history.has("STREAM", storage="memory") or history.has("CONSUMER", mem_storage=True)
    is_filtered = any(map(_filters, history.infos("CONSUMER")))
    is_mapped = history.has("STREAM", subject_transform=True) and delivers_last_per_subject(history)
    return in_memory or is_clustered(history) or is_mapped or (is_filtered and bool(history.did("STREAM.PURGE")))


def made_consumer_durable(history: History) -> bool:
    return any(update.changes("durable_name") for update in history.updates("CONSUMER"))


def changed_delivery(history: History) -> bool:
    fields = ("deliver_group", "sample_freq", "priority_policy")
    return any(update.changes(*fields) for update in history.updates("CONSUMER"))


def changed_filter(history: History) -> bool:
    """A filter was removed, or changed while messages were pending."""
    return any(
        _filters(update.before) != _filters(update.after)
        and (not _filters(update.after) or update.before["num_ack_pending"])
        for update in history.updates("CONSUMER")
    )


def _starts_beyond_the_end(history: History) -> bool:
    """A consumer or mirror was created or reset at a position that its stream had not reached."""
    if history.has("CONSUMER", opt_start_time=FUTURE):
        return True
    for step in history.steps:
        last_seq = step.after.get("STREAM.INFO.S1", {}).get("state", {}).get("last_seq", 0)
        starts = [reply.get("reset_seq", 0) for reply in step.replies]
        for config in (info.get("config", {}) for info in step.after.values()):
            links = (config, config.get("mirror", {}), *config.get("sources", []))
            starts += [link.get("opt_start_seq", 0) for link in links]
        if max(starts, default=0) > last_seq + 1:
            return True
    return False


def restarted_before_the_start(history: History) -> bool:
    return bool(history.did("restart")) and _starts_beyond_the_end(history)


def has_unwanted_messages(history: History) -> bool:
    was_changed = any(update.changes("retention") for update in history.updates("STREAM"))
    return history.has("STREAM", retention="interest") and (was_changed or _starts_beyond_the_end(history))


def reset_consumer(history: History) -> bool:
    return bool(history.did("CONSUMER.RESET"))


def lost_jobs_after_reset(history: History) -> bool:
    """A cluster's work queue had a consumer reset, and nats-server has fewer messages after this step than before."""
    step = history.steps[-1]
    before, after = (
        infos.get("STREAM.INFO.S1", {}).get("state", {}).get("messages", 0) for infos in (step.before, step.after)
    )
    is_replicated_queue = is_clustered(history) and history.has("STREAM", retention="workqueue")
    return is_replicated_queue and reset_consumer(history) and after < before


def _purges_subject(operation: Operation) -> bool:
    match operation:
        case Api(call, dict(body)):
            return call.startswith("STREAM.PURGE") and "filter" in body
        case Publish(headers=headers):
            return headers.get("Nats-Rollup") == "sub" or "Nats-Schedule" in headers
    return label(operation) == "expire"


def purged_by_subject(history: History) -> bool:
    """A purge, a rollup or a delete marker removed the messages of some subjects while a consumer was in use."""
    return any(
        _purges_subject(step.operation)
        and any(info.get("num_ack_pending") or info.get("num_waiting") for info in step.before.values())
        for step in history.steps
    )


def copied_full_rollup(history: History) -> bool:
    """A message with `Nats-Rollup: all` may have reached a stream that sources or republishes."""
    publishes = (step.operation for step in history.steps if isinstance(step.operation, Publish))
    has_rollup = any(publish.headers.get("Nats-Rollup", "").lower() == "all" for publish in publishes)
    return has_rollup and (history.has("STREAM", sources=True) or history.has("STREAM", republish=True))


def purged_after_nak(history: History) -> bool:
    has_nak = False
    for operation in (step.operation for step in history.steps):
        has_nak |= isinstance(operation, Ack) and operation.body.startswith("-NAK")
        if has_nak and (label(operation) == "STREAM.PURGE" or _purges_subject(operation)):
            return True
    return False


def removed_with_cumulative_acks(history: History) -> bool:
    """The last step removed a message that was pending for an `all` consumer, or for that of a mirror or source."""
    is_origin = any("mirror" in info or "sources" in info for info in history.infos("STREAM"))
    is_cumulative = is_origin or history.has("CONSUMER", ack_policy="all")
    return is_cumulative and "MSG_TERMINATED" in history.steps[-1].advisories


def copies_with_discard_new(history: History) -> bool:
    return history.has("STREAM", discard="new", mirror=True) or history.has("STREAM", discard="new", sources=True)


def frees_or_overfills_copy(history: History) -> bool:
    if label(history.steps[-1].operation) in ("STREAM.PURGE", "stream-update"):
        return copies_with_discard_new(history)
    return is_clustered(history) and history.has("STREAM", discard="new", mirror=True)


def reached_max_deliver(history: History) -> bool:
    return any("MAX_DELIVERIES" in step.advisories for step in history.steps)


def delivers_last_per_subject(history: History) -> bool:
    return history.has("CONSUMER", deliver_policy="last_per_subject")


def limits_rate_and_message_size(history: History) -> bool:
    is_limited = any(info["config"]["max_msg_size"] > 0 for info in history.infos("STREAM"))
    return is_limited and history.has("CONSUMER", rate_limit_bps=True)


def had_rejected_fast_message(history: History) -> bool:
    return any("error" in reply for step in history.did("fast-batch") for reply in step.replies)


def had_rejected_atomic_batch(history: History) -> bool:
    return any("error" in reply for step in history.did("atomic-batch") for reply in step.replies)


def restarted_without_messages(history: History) -> bool:
    """The server restarted after messages had been removed."""
    states = (
        step.after.get("STREAM.INFO.S1", {}).get("state", {})
        for step in history.steps
        if isinstance(step.operation, Restart)
    )
    return any(state.get("messages", 0) < state.get("last_seq", 0) for state in states)


def reads_beyond_the_end(history: History) -> bool:
    step = history.steps[-1]
    last_seq = step.before.get("STREAM.INFO.S1", {}).get("state", {}).get("last_seq", 0)
    body = step.operation.body if isinstance(step.operation, Api) else None
    return isinstance(body, dict) and body.get("up_to_seq", 0) > last_seq


def changed_sources(history: History) -> bool:
    return any(update.changes("sources") and update.after.get("sources") for update in history.updates("STREAM"))
