"""Requests that remove messages, the stream or the account."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from bench.shapes.answers import expect
from bench.shapes.connection import Fields
from bench.shapes.nodes import ACCOUNT, SYSTEM_USER
from bench.shapes.operations.operation import Effect, Operation, Trial
from bench.shapes.shapes import STREAM, TENTHS, FilterKind

_DELETIONS_MAX = 100


def _purge(trial: Trial, request: Fields | None, wanted: int) -> None:
    expect("purged messages", trial.connection.call(f"STREAM.PURGE.{STREAM}", request).purged, wanted)


def _purge_narrow(kind: FilterKind, tenth: int, trial: Trial) -> None:
    def action(number: int) -> None:
        selection = trial.shape.select(kind, number, tenth=tenth)
        _purge(trial, {"filter": selection.filter}, trial.shape.count_messages(selection))

    trial.repeat(action, min(trial.shape.groups, _DELETIONS_MAX) if kind == "prefix" else _DELETIONS_MAX)


def _purge_wide(variant: str, trial: Trial) -> None:
    messages = trial.shape.messages
    half, tenth = messages // 2, messages // TENTHS
    requests: dict[str, Fields | None] = {
        "inner": {"filter": trial.shape.select("inner", 1).filter},
        "tenth": {"filter": "s.3.>"},
        "tenth-keep": {"filter": "s.3.>", "keep": tenth // 2},
        "sequence": {"seq": half + 1},
        "keep": {"keep": half},
        "all": None,
    }
    counts = {"inner": messages // 100, "tenth": tenth, "tenth-keep": tenth // 2, "all": messages}
    removed = counts.get(variant, half)
    trial.once(lambda: _purge(trial, requests[variant], removed))
    expect("messages", trial.stream.state().messages, messages - removed)


def _delete_message(tenth: int, trial: Trial, *, no_erase: bool) -> None:
    def action(number: int) -> None:
        request = {
            "seq": trial.shape.first_seq(trial.shape.select("literal", number, tenth=tenth)),
            "no_erase": no_erase,
        }
        expect("success", trial.connection.call(f"STREAM.MSG.DELETE.{STREAM}", request).success, True)

    trial.repeat(action, _DELETIONS_MAX)


def _purge_account(trial: Trial) -> None:
    with trial.nodes.connect(SYSTEM_USER) as system:

        def action() -> None:
            expect("initiated", system.call(f"ACCOUNT.PURGE.{ACCOUNT}").initiated, True)
            trial.connection.poll("STREAM.NAMES", lambda names: names.total == 0)

        trial.once(action)


def list_operations() -> Iterator[Operation]:
    """Yield the operations of this module. Each small one removes from a tenth that no other operation changes."""
    small, large = partial(Operation, effect=Effect.SMALL), partial(Operation, effect=Effect.LARGE)
    yield small("delete-message", partial(_delete_message, 4, no_erase=True), endpoints=("STREAM.MSG.DELETE.*",))
    yield small("erase-message", partial(_delete_message, 5, no_erase=False))
    yield small("purge-literal", partial(_purge_narrow, "literal", 6))
    yield small("purge-prefix", partial(_purge_narrow, "prefix", 7))
    for variant in ("inner", "tenth", "tenth-keep", "sequence", "keep", "all"):
        yield large(f"purge-{variant}", partial(_purge_wide, variant), endpoints=("STREAM.PURGE.*",))
    yield large("stream-delete", lambda trial: trial.once(trial.stream.delete), endpoints=("STREAM.DELETE.*",))
    yield large("account-purge", _purge_account, endpoints=("ACCOUNT.PURGE.*",))
