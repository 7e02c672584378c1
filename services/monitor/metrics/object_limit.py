"""Decides which objects get series of their own: a limited number of each kind, and all that are in trouble."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, Generic, Literal, NamedTuple, TypeAlias, TypeVar, get_args

from natsfleet.shared.problems.kinds import Problem

T = TypeVar("T")

CountedKind: TypeAlias = Literal["account", "route", "gateway", "leafnode", "site", "stream", "consumer"]


class Selection(NamedTuple, Generic[T]):
    kept: list[T]
    left_out: list[T]


class _Name(NamedTuple):
    account: str
    stream: str = ""
    consumer: str = ""


class ObjectLimit:
    """Serves one scrape. `left_out` counts the objects without series, by kind."""

    def __init__(self, objects_max: int, problems: Iterable[Problem] = ()) -> None:
        self.objects_max: Final = objects_max
        self.left_out: Final[dict[CountedKind, int]] = dict.fromkeys(get_args(CountedKind), 0)
        self._troubled = {
            name
            for each in problems
            for name in (
                _Name(each.account),
                _Name(each.account, each.stream),
                _Name(each.account, each.stream, each.consumer),
            )
        }

    def has_problem(self, labels: Mapping[str, str]) -> bool:
        """Return whether a problem names the account, stream or consumer with these labels, or something in it."""
        account = labels.get("account_id", labels["account"])
        return _Name(account, labels.get("stream", ""), labels.get("consumer", "")) in self._troubled

    def select(
        self,
        rows: Iterable[T],
        is_troubled: Callable[[T], bool] = lambda row: False,
        *,
        kind: CountedKind | None = None,
    ) -> Selection[T]:
        """Keep the first rows, and the later ones that are in trouble. Trouble thus takes no other row's series away."""
        selection = Selection[T]([], [])
        for at, row in enumerate(rows):
            (selection.kept if at < self.objects_max or is_troubled(row) else selection.left_out).append(row)
        if kind is not None:
            self.left_out[kind] += len(selection.left_out)
        return selection
