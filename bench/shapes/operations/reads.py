"""Requests that read the stream or its account."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Literal, NamedTuple, TypeAlias

from bench.kit.api_client import API_PREFIX
from bench.shapes.answers import expect
from bench.shapes.connection import Fields, Message, encode_fields
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.shapes import FILTER_KINDS, KEYS, STREAM, TENTHS, FilterKind
from bench.shapes.stream import INFO

_DIRECT_GET = f"{API_PREFIX}DIRECT.GET.{STREAM}"
_IDLE_S = 1.0
# A prime, so that successive gets are far apart.
_STRIDE = 1_000_003

_Getter: TypeAlias = Callable[[Trial, Fields], int]


def _get(trial: Trial, fields: Fields) -> int:
    return trial.connection.call(f"STREAM.MSG.GET.{STREAM}", fields).message.seq


def _sequence_of(message: Message) -> int:
    expect("status of a direct get", message.status, "")
    return int(message.header("Nats-Sequence"))


def _direct_get(trial: Trial, fields: Fields) -> int:
    return _sequence_of(trial.connection.request(_DIRECT_GET, encode_fields(fields)))


def _direct_batch(trial: Trial, fields: Fields) -> list[int]:
    trial.connection.ask(_DIRECT_GET, encode_fields(fields))
    sequences = []
    while not (message := trial.connection.receive()).status.startswith("204"):
        sequences.append(_sequence_of(message))
    return sequences


def _read_time(trial: Trial, seq: int) -> str:
    """Return the time of a message."""
    message = trial.connection.request(_DIRECT_GET, encode_fields({"seq": seq}))
    expect("sequence", _sequence_of(message), seq)
    return message.header("Nats-Time-Stamp")


def _by_sequence(get: _Getter, trial: Trial) -> None:
    def action(number: int) -> None:
        seq = (number + 1) * _STRIDE % trial.shape.messages + 1
        expect("sequence", get(trial, {"seq": seq}), seq)

    trial.repeat(action)


class Moment(NamedTuple):
    """A time, and the first message that has it."""

    time: str
    first_seq: int


def find_moment(trial: Trial, seq: int) -> Moment:
    """Return the time of a message, which earlier messages may share."""
    stamp = _read_time(trial, seq)
    first_seq = _direct_get(trial, {"start_time": stamp})
    expect("time", _read_time(trial, first_seq), stamp)
    expect("the message before is older", first_seq == 1 or _read_time(trial, first_seq - 1) != stamp, True)
    return Moment(stamp, first_seq)


def _by_time(trial: Trial) -> None:
    moment = find_moment(trial, trial.shape.messages // 2)
    trial.repeat(lambda _: expect("sequence", _direct_get(trial, {"start_time": moment.time}), moment.first_seq))


def _by_subject(get: _Getter, end: Literal["last", "next"], kind: FilterKind, trial: Trial) -> None:
    def action(number: int) -> None:
        selection = trial.shape.select(kind, number)
        wanted = trial.shape.last_seq(selection) if end == "last" else trial.shape.first_seq(selection)
        expect("sequence", get(trial, {f"{end}_by_subj": selection.filter}), wanted)

    trial.repeat(action)


def _missing(trial: Trial) -> None:
    def action(number: int) -> None:
        body = encode_fields({"next_by_subj": f"s.*.*.missing{number}"})
        expect("status", trial.connection.request(_DIRECT_GET, body).status[:3], "404")

    trial.repeat(action)


def _batch(kind: FilterKind, trial: Trial) -> None:
    def action(number: int) -> None:
        selection = trial.shape.select(kind, number)
        sequences = _direct_batch(trial, {"seq": 1, "next_by_subj": selection.filter, "batch": KEYS})
        expect("messages", len(sequences), min(KEYS, trial.shape.count_messages(selection)))

    trial.repeat(action)


def _multi_last(kind: FilterKind, trial: Trial) -> None:
    def action(number: int) -> None:
        shape = trial.shape
        if kind == "literal":
            filters, wanted = [shape.select(kind, number, tenth=tenth).filter for tenth in range(TENTHS)], TENTHS
        elif kind == "prefix":
            filters, wanted = [shape.select(kind, number).filter], KEYS
        else:
            # The usual inner wildcard matches more subjects than a response may have.
            filters, wanted = [f"s.*.{number % shape.groups}.0"], TENTHS
        expect("messages", len(_direct_batch(trial, {"multi_last": filters})), wanted)

    trial.repeat(action)


def _info(trial: Trial) -> None:
    trial.repeat(lambda _: expect("messages", trial.stream.state().messages, trial.shape.messages))


def _info_subjects(kind: FilterKind, trial: Trial) -> None:
    def action(number: int) -> None:
        selection = trial.shape.select(kind, number)
        total = trial.connection.call(INFO, {"subjects_filter": selection.filter}).total
        expect("subjects", total, trial.shape.count_subjects(selection))

    trial.repeat(action)


def _info_deleted(trial: Trial) -> None:
    # A hundredth of the messages, spread over the stream.
    selection = trial.shape.select("inner", 1)
    trial.connection.call(f"STREAM.PURGE.{STREAM}", {"filter": selection.filter})
    wanted = trial.shape.count_messages(selection)
    request = {"deleted_details": True}
    trial.repeat(lambda _: expect("deleted", len(trial.connection.call(INFO, request).state.deleted), wanted))


def _account_info(trial: Trial) -> None:
    trial.connection.poll("INFO", lambda info: info.storage > 0)
    trial.repeat(lambda _: expect("storage is used", trial.connection.call("INFO").storage > 0, True))


def _streams(call: str, trial: Trial) -> None:
    trial.repeat(lambda _: expect("streams", len(trial.connection.call(call).listed_streams), 1))


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module."""
    read = partial(Operation, effect=Effect.NONE)
    yield read("idle", lambda trial: trial.once(lambda: time.sleep(_IDLE_S)))
    yield read("account-info", _account_info, endpoints=("INFO",))
    yield read("stream-names", partial(_streams, "STREAM.NAMES"), endpoints=("STREAM.NAMES",))
    yield read("stream-list", partial(_streams, "STREAM.LIST"), endpoints=("STREAM.LIST",))
    yield read("info", _info, endpoints=("STREAM.INFO.*",))
    yield Operation("info-deleted-details", _info_deleted, Effect.LARGE)
    yield read("get-sequence", partial(_by_sequence, _get), endpoints=("STREAM.MSG.GET.*",))
    yield read("direct-sequence", partial(_by_sequence, _direct_get))
    yield read("direct-time", _by_time)
    yield read("direct-next-missing", _missing)
    for kind in FILTER_KINDS:
        lookup = partial(read, is_prefix_lookup=kind == "prefix")
        yield lookup(f"info-subjects-{kind}", partial(_info_subjects, kind))
        yield lookup(f"get-last-{kind}", partial(_by_subject, _get, "last", kind))
        yield lookup(f"get-next-{kind}", partial(_by_subject, _get, "next", kind))
        yield lookup(f"direct-last-{kind}", partial(_by_subject, _direct_get, "last", kind))
        yield lookup(f"direct-batch-{kind}", partial(_batch, kind))
        if kind != "broad":
            yield lookup(f"direct-multi-last-{kind}", partial(_multi_last, kind))
