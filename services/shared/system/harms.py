"""Counts what a role refuses, drops or gives up, by cause and object. Times are Unix seconds.

See `docs/design/operations.md#problems`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from natsfleet.shared.engine.views import Refusals
from natsfleet.shared.system.causes import Cause
from natsfleet.shared.system.reports import Harm

WINDOW_S: Final = 300
BUCKET_S: Final = 10
GAP_S: Final = 20
LASTING_S: Final = 30
"""Harm is lasting once it has gone on for this long without a gap of `GAP_S`. A planned restart causes none."""
OBJECTS_MAX: Final = 500
"""Beyond this many rows, new ones name only the account. Beyond twice as many, they name only the cause."""
DETAIL_CHARS_MAX: Final = 300


class _Key(NamedTuple):
    cause: str
    account: str = ""
    stream: str = ""
    consumer: str = ""


class _Bucket(NamedTuple):
    number: int
    events: int


class _Row:
    __slots__ = ("buckets", "detail", "last_s", "lasting_s", "run_s", "since_s", "total")

    def __init__(self) -> None:
        self.buckets = deque[_Bucket](maxlen=WINDOW_S // BUCKET_S)
        self.detail = ""
        self.total = 0
        self.since_s = self.run_s = self.last_s = self.lasting_s = 0.0

    def add(self, count: int, now_s: float) -> None:
        self.since_s = now_s if now_s - self.last_s > WINDOW_S else self.since_s
        self.run_s = now_s if now_s - self.last_s > GAP_S else self.run_s
        self.lasting_s = now_s if now_s - self.run_s >= LASTING_S else self.lasting_s
        self.last_s, self.total, number = now_s, self.total + count, int(now_s // BUCKET_S)
        earlier = self.buckets.pop().events if self.buckets and self.buckets[-1].number == number else 0
        self.buckets.append(_Bucket(number, earlier + count))

    def describe(self, key: _Key, now_s: float) -> Harm:
        start = now_s // BUCKET_S - WINDOW_S // BUCKET_S
        return Harm(
            **key._asdict(),
            total=self.total,
            recent=sum(bucket.events for bucket in self.buckets if bucket.number > start),
            since_s=self.since_s,
            last_s=self.last_s,
            is_lasting=now_s - self.lasting_s < WINDOW_S,
            detail=self.detail,
        )


def merge_harms(reports: Iterable[Iterable[Harm]]) -> list[Harm]:
    """Add up the reports of several roles. The most recent harm comes first."""
    merged: dict[_Key, Harm] = {}
    for harm in sorted((harm for report in reports for harm in report), key=lambda harm: -harm.last_s):
        key = _Key(harm.cause, harm.account, harm.stream, harm.consumer)
        if (later := merged.setdefault(key, harm)) is not harm:
            merged[key] = replace(
                later,
                total=later.total + harm.total,
                recent=later.recent + harm.recent,
                since_s=min(later.since_s, harm.since_s) if harm.recent else later.since_s,
                is_lasting=later.is_lasting or harm.is_lasting,
            )
    return list(merged.values())


class HarmCounts:
    """A bounded table. A row that has had no harm for five minutes makes room for a new one."""

    def __init__(self) -> None:
        self._rows: dict[_Key, _Row] = {}
        """The least recently counted first."""

    def add(
        self,
        cause: Cause,
        now_s: float,
        *,
        account: str = "",
        stream: str = "",
        consumer: str = "",
        count: int = 1,
        detail: str = "",
    ) -> None:
        """`detail` describes one example, such as the client or the subject."""
        key, rows = _Key(cause, account, stream, consumer), self._rows
        if key not in rows:
            while len(rows) >= OBJECTS_MAX and now_s - rows[oldest := next(iter(rows))].last_s > WINDOW_S:
                del rows[oldest]
            key = key if len(rows) < OBJECTS_MAX else _Key(cause, account)
            key = key if key in rows or len(rows) < 2 * OBJECTS_MAX else _Key(cause)
        row = rows[key] = rows.pop(key) if key in rows else _Row()
        row.add(count, now_s)
        row.detail = detail[:DETAIL_CHARS_MAX]

    def add_refusals(
        self,
        refusals: Iterable[Refusals],
        now_s: float,
        *,
        account_name: Callable[[int], str],
        describe_client: Callable[[int], str] = lambda cid: "",
    ) -> None:
        """Add what a forwarding engine has counted."""
        for each in refusals:
            account = "" if each.account is None else account_name(each.account)
            detail = ", ".join(filter(None, (each.detail.decode(errors="replace"), describe_client(each.cid))))
            self.add(each.cause, now_s, account=account, count=each.count, detail=detail)

    def report(self, now_s: float) -> list[Harm]:
        """Return all rows, the most recent first."""
        return [row.describe(key, now_s) for key, row in reversed(self._rows.items())]
