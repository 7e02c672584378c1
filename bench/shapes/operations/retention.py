"""Updates of the stream, and the removal of messages by each retention rule."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from functools import partial

from bench.shapes.answers import expect
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.operations.publishes import pick_subject
from bench.shapes.shapes import KEYS
from bench.shapes.stream import HELD, INFO, PAYLOAD, SECOND_NS, format_id

_IDLE_CONSUMERS = 100
_SHORT_NS = SECOND_NS // 10
_YEAR_NS = 365 * 24 * 3600 * SECOND_NS
_RETRY_PAUSE_S = 0.02


def _update_description(trial: Trial) -> None:
    trial.repeat(lambda number: trial.stream.update(description=str(number)))
    trial.stream.update()


def _limit_consumers(trial: Trial) -> None:
    """The server must check every consumer against the new limit, and none exceeds it."""
    trial.once(lambda: trial.stream.update(consumer_limits={"inactive_threshold": _YEAR_NS}))
    trial.stream.update()


def _lower(trial: Trial, remaining: int, **limits: int) -> None:
    def action() -> None:
        trial.stream.update(**limits)
        trial.stream.wait_messages(remaining)

    trial.once(action)


def _lower_max_msgs(trial: Trial) -> None:
    _lower(trial, trial.shape.messages // 2, max_msgs=trial.shape.messages // 2)


def _lower_max_bytes(trial: Trial) -> None:
    limit = trial.stream.state().size // 2

    def action() -> None:
        trial.stream.update(max_bytes=limit)
        trial.connection.poll(INFO, lambda info: limit * 0.9 < info.state.size <= limit)

    trial.once(action)


def _lower_max_age(trial: Trial) -> None:
    _lower(trial, 0, max_age=_SHORT_NS, duplicate_window=_SHORT_NS)


def _lower_per_subject(trial: Trial) -> None:
    _lower(trial, trial.shape.subjects, max_msgs_per_subject=1)


def _lower_duplicate_window(trial: Trial) -> None:
    """Let all IDs expire. The newest one is the last to go."""
    headers = {"Nats-Msg-Id": format_id(trial.shape.messages)}
    publish = partial(trial.connection.request, pick_subject(trial, 0), PAYLOAD, headers)
    publish().answer()
    expect("duplicate", publish().answer().duplicate, True)

    def action() -> None:
        trial.stream.update(duplicate_window=_SHORT_NS)
        while publish().answer().duplicate:
            time.sleep(_RETRY_PAUSE_S)

    trial.once(action)


def _compress(trial: Trial) -> None:
    trial.once(lambda: trial.stream.update(compression="s2"))
    expect("messages", trial.stream.state().messages, trial.shape.messages)


def _publish_at_limit(limit: str, trial: Trial) -> None:
    """Publish to new subjects, so that the limit and not the rule of a bucket removes a message."""
    before = trial.stream.state()
    trial.stream.update(**{limit: before.messages if limit == "max_msgs" else before.size})
    trial.repeat(lambda number: trial.stream.publish(f"s.1.0.{limit}{number}"), trial.shape.messages // 20)
    after = trial.stream.state()
    is_kept = after.messages == before.messages if limit == "max_msgs" else after.size <= before.size
    expect(f"{limit} is kept", is_kept, True)
    trial.stream.update()


def _publish_at_subject_limit(trial: Trial) -> None:
    shape = trial.shape
    trial.stream.update(max_msgs_per_subject=shape.messages // shape.subjects)
    before = trial.stream.state().messages
    trial.repeat(lambda number: trial.stream.publish(shape.select("literal", number, tenth=9).filter))
    expect("messages", trial.stream.state().messages, before)
    trial.stream.update()


def _expire_ttls(trial: Trial) -> None:
    """The messages begin to expire while others still arrive, so the cell includes storing them."""
    before = trial.stream.state().messages

    def action() -> None:
        trial.stream.append(trial.shape.tenth, first_group=trial.shape.groups, headers={"Nats-TTL": "1s"})
        trial.stream.wait_messages(before)

    trial.once(action)


def _acknowledge(trial: Trial, pending: Sequence[str]) -> None:
    subjects = trial.stream.hold(pending)
    acks = trial.repeat(lambda number: trial.stream.acknowledge(subjects[number]), HELD)
    trial.stream.wait_messages(trial.shape.messages - acks)


def _become_interest(trial: Trial) -> None:
    trial.once(lambda: trial.stream.update(retention="interest"))
    expect("messages", trial.stream.state().messages, trial.shape.messages)


def _interest_ack(trial: Trial) -> None:
    trial.stream.update(retention="interest")
    _acknowledge(trial, trial.pending)


def _interest_delete_idle(trial: Trial) -> None:
    """Delete consumers whose messages other consumers still need."""
    stream = trial.stream
    stream.update(retention="interest")
    for number in range(_IDLE_CONSUMERS):
        stream.put_consumer(f"idle{number}", filter_subject=trial.shape.select("prefix", number).filter)
    trial.repeat(lambda number: stream.delete_consumer(f"idle{number}"), _IDLE_CONSUMERS)
    expect("messages", stream.state().messages, trial.shape.messages)


def _interest_delete_last(trial: Trial) -> None:
    """Delete the only consumer of its messages."""
    shape = trial.shape
    trial.stream.update(retention="interest")

    def action() -> None:
        trial.stream.delete_consumer("c0")
        trial.stream.wait_messages(shape.messages - KEYS if shape.filtered_consumers else 0)

    trial.once(action)


def _work_queue_ack(trial: Trial) -> None:
    """A stream cannot become a work queue later, so this builds the shape again."""
    trial.stream.delete()
    trial.allow_fill()
    _acknowledge(trial, trial.stream.build(retention="workqueue"))


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module. The small ones remove the oldest messages, so they must run last."""
    small, large = partial(Operation, effect=Effect.SMALL), partial(Operation, effect=Effect.LARGE)
    yield Operation("update-description", _update_description, Effect.NONE, endpoints=("STREAM.UPDATE.*",))
    yield Operation("update-consumer-limits", _limit_consumers, Effect.NONE)
    yield small("ttl-expiry", _expire_ttls)
    yield small("publish-at-subject-limit", _publish_at_subject_limit)
    yield small("publish-at-max-msgs", partial(_publish_at_limit, "max_msgs"))
    yield small("publish-at-max-bytes", partial(_publish_at_limit, "max_bytes"))
    yield large("update-max-msgs", _lower_max_msgs)
    yield large("update-max-bytes", _lower_max_bytes)
    yield large("update-max-age", _lower_max_age)
    yield large("update-subject-limit", _lower_per_subject)
    yield large("update-duplicate-window", _lower_duplicate_window)
    yield large("update-compression", _compress)
    yield large("update-to-interest", _become_interest)
    yield large("interest-ack", _interest_ack)
    yield large("interest-delete-idle-consumer", _interest_delete_idle)
    yield large("interest-delete-last-consumer", _interest_delete_last)
    yield large("work-queue-ack", _work_queue_ack)
