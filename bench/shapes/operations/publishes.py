"""Publishes with each header that the server acts on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from bench.shapes.answers import expect
from bench.shapes.connection import Headers, encode_publish
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.shapes import STREAM, TENTHS, FilterKind
from bench.shapes.stream import PAYLOAD, format_id

_BATCH = 100
_FAST_START, _FAST_APPEND, _FAST_COMMIT = 0, 1, 2
_EXPECTED = "Nats-Expected-Last-Subject-Sequence"


def pick_subject(trial: Trial, number: int) -> str:
    """Return an existing subject in the tenth that publishes go to."""
    return trial.shape.select("literal", number, tenth=1).filter


def _with_headers(headers: Callable[[int], Headers], trial: Trial) -> None:
    trial.repeat(lambda number: trial.stream.publish(pick_subject(trial, number), headers(number)))


def _duplicate(trial: Trial) -> None:
    """Repeat the shape's IDs if it has any, and otherwise one new ID."""
    own = trial.stream.publish(pick_subject(trial, 0), {"Nats-Msg-Id": "repeated"}).seq

    def action(number: int) -> None:
        seq = number + 1 if trial.shape.has_ids else own
        headers = {"Nats-Msg-Id": format_id(seq) if trial.shape.has_ids else "repeated"}
        answer = trial.connection.request(pick_subject(trial, 0), PAYLOAD, headers).answer()
        expect("duplicate of", answer.duplicate and answer.seq, seq)

    trial.repeat(action)


def _expect_sequence(trial: Trial) -> None:
    last = trial.stream.state().last_seq
    _with_headers(lambda number: {"Nats-Expected-Last-Sequence": last + number}, trial)


def _expect_id(trial: Trial) -> None:
    trial.stream.publish(pick_subject(trial, 0), {"Nats-Msg-Id": "chain0"})
    _with_headers(lambda n: {"Nats-Expected-Last-Msg-Id": f"chain{n}", "Nats-Msg-Id": f"chain{n + 1}"}, trial)


def _expect_subject(kind: FilterKind, trial: Trial) -> None:
    """Publish outside the filter, so that its last message stays an old one. The broad filter matches everything."""
    shape, last = trial.shape, trial.stream.state().last_seq

    def action(number: int) -> None:
        selection = shape.select(kind, number)
        seq = last + number if kind == "broad" else shape.last_seq(selection)
        trial.stream.publish("s.1.0.outside", {_EXPECTED: seq, f"{_EXPECTED}-Subject": selection.filter})

    trial.repeat(action)


def _expect_own_subject(trial: Trial) -> None:
    """Update existing keys by compare-and-set."""

    def action(number: int) -> None:
        selection = trial.shape.select("literal", number, tenth=8)
        trial.stream.publish(selection.filter, {_EXPECTED: trial.shape.last_seq(selection)})

    trial.repeat(action, min(trial.shape.subjects // TENTHS, 1000))


def _expect_new_subject(trial: Trial) -> None:
    trial.repeat(lambda number: trial.stream.publish(f"s.1.0.new{number}", {_EXPECTED: 0}))


def _roll_up_subject(trial: Trial) -> None:
    shape, before = trial.shape, trial.stream.state().messages
    select = partial(shape.select, "literal", tenth=2)
    times = min(shape.subjects // TENTHS, 100)
    calls = trial.repeat(lambda number: trial.stream.publish(select(number).filter, {"Nats-Rollup": "sub"}), times)
    trial.stream.wait_messages(before + sum(1 - shape.count_messages(select(number)) for number in range(calls)))


def _roll_up_all(trial: Trial) -> None:
    def action() -> None:
        trial.stream.publish(pick_subject(trial, 0), {"Nats-Rollup": "all"})
        trial.stream.wait_messages(1)

    trial.once(action)


def _atomic_batch(trial: Trial) -> None:
    def action(number: int) -> None:
        frames = []
        for seq in range(1, _BATCH + 1):
            commit: Headers = {"Nats-Batch-Commit": 1} if seq == _BATCH else {}
            headers: Headers = {"Nats-Batch-Id": f"atomic{number}", "Nats-Batch-Sequence": seq, **commit}
            reply = trial.connection.reply if commit else ""
            frames.append(encode_publish(pick_subject(trial, seq), PAYLOAD, reply=reply, headers=headers))
        trial.connection.send(b"".join(frames))
        expect("messages in the batch", trial.connection.receive().answer().count, _BATCH)

    trial.repeat(action, 100)


def _fast_batch(trial: Trial) -> None:
    def action(number: int) -> None:
        steps = [_FAST_START, *[_FAST_APPEND] * (_BATCH - 2), _FAST_COMMIT]
        for seq, step in enumerate(steps, 1):
            reply = f"{trial.connection.reply}.fast{number}.{_BATCH}.fail.{seq}.{step}.$FI"
            trial.connection.send(encode_publish(pick_subject(trial, seq), PAYLOAD, reply=reply))
        while not (count := trial.connection.receive().answer().count):
            pass  # flow control
        expect("messages in the batch", count, _BATCH)

    trial.repeat(action, 100)


def _schedule(trial: Trial) -> None:
    """Schedule a copy of an old subject's last message for a time that has passed, and wait for the copy."""

    def action(number: int) -> None:
        target = f"s.1.0.target{number}"
        headers = {
            "Nats-Schedule": "@at 2001-01-01T00:00:00Z",
            "Nats-Schedule-Target": target,
            "Nats-Schedule-Source": trial.shape.select("literal", number).filter,
            "Nats-Schedule-TTL": "24h",
        }
        trial.stream.publish(f"s.1.0.schedule{number}", headers)
        trial.connection.poll(f"STREAM.MSG.GET.{STREAM}", fields={"last_by_subj": target})

    trial.repeat(action)


def _increment(trial: Trial) -> None:
    """A stream cannot become a counter later, so this builds the shape again."""
    stream, headers = trial.stream, {"Nats-Incr": "+1"}
    stream.delete()
    trial.allow_fill()
    stream.build(headers=headers, payload=b"", allow_msg_counter=True, allow_msg_ttl=False, allow_msg_schedules=False)

    def action(number: int) -> None:
        selection = trial.shape.select("literal", number)
        expect(
            "value", stream.publish(selection.filter, headers, b"").val, str(trial.shape.count_messages(selection) + 1)
        )

    trial.repeat(action, min(trial.shape.subjects // TENTHS, 1000))


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module. Those that expect old sequences come before those that replace them."""
    small = partial(Operation, effect=Effect.SMALL)
    yield small("publish-expect-literal", partial(_expect_subject, "literal"))
    yield small("publish-expect-prefix", partial(_expect_subject, "prefix"), is_prefix_lookup=True)
    yield small("publish-expect-inner", partial(_expect_subject, "inner"))
    yield small("publish-expect-broad", partial(_expect_subject, "broad"))
    yield small("publish-expect-own-subject", _expect_own_subject)
    yield small("publish-expect-new-subject", _expect_new_subject)
    yield small("publish-expect-sequence", _expect_sequence)
    yield small("publish-expect-id", _expect_id)
    yield small("publish-expect-stream", partial(_with_headers, lambda _: {"Nats-Expected-Stream": STREAM}))
    yield small("publish", partial(_with_headers, lambda _: {}))
    yield small("publish-id", partial(_with_headers, lambda number: {"Nats-Msg-Id": f"new{number}"}))
    yield small("publish-duplicate", _duplicate)
    yield small("publish-ttl", partial(_with_headers, lambda _: {"Nats-TTL": "24h"}))
    yield small("publish-rollup-subject", _roll_up_subject)
    yield small("publish-atomic-batch", _atomic_batch)
    yield small("publish-fast-batch", _fast_batch)
    yield small("publish-schedule", _schedule)
    yield Operation("publish-rollup-all", _roll_up_all, Effect.LARGE)
    yield Operation("publish-counter", _increment, Effect.LARGE)
