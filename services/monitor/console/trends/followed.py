"""Decides which streams, consumers and sites the monitor follows, and keeps their figures."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from math import isnan, nan
from typing import Final, Literal, NamedTuple

from natsfleet.monitor.system.series import HISTORY_S, Series

FOLLOWED_MAX: Final = 64
"""Each takes up to 26 KB, and one request in each round of measurements."""


class Target(NamedTuple):
    """What a page is about. A site has a `name` and no `stream`."""

    kind: Literal["stream", "consumer", "site"]
    account: str
    stream: str = ""
    name: str = ""


class Figures(NamedTuple):
    """One measurement. `in_msgs` and `out_msgs` are running totals. A figure that is unknown is NaN."""

    time_s: float
    in_msgs: float = nan
    out_msgs: float = nan
    size: float = nan
    backlog: float = nan
    unacknowledged: float = nan
    consumers: float = nan

    @property
    def is_unknown(self) -> bool:
        return all(isnan(figure) for figure in self[1:])


def _create_series() -> Series:
    peak_columns = [Figures._fields.index(name) for name in ("size", "backlog", "unacknowledged")]
    return Series(len(Figures._fields), peak_columns)


class Record:
    """The figures of one target. It is on one of the `servers`, and was last found on `server`."""

    def __init__(self) -> None:
        self.server = ""
        self.servers: Sequence[str] = ()
        self.viewed_s = 0.0
        self.asked_s = 0.0
        self._created = ""
        self._series = _create_series()

    def add(self, figures: Figures, *, created: str) -> None:
        self.check_identity(created)
        self._series.add(figures)

    def add_unknown(self, time_s: float) -> None:
        """Note that no server has the figures, so that the last ones do not pass for the present."""
        self._series.add(Figures(time_s))

    def check_identity(self, created: str) -> None:
        """Forget the figures of an earlier stream or consumer that had the same name."""
        if created != self._created:
            self._created = created
            self._series = _create_series()

    @property
    def latest(self) -> Figures | None:
        return Figures(*self._series.last) if self._series else None

    def samples(self) -> list[Figures]:
        return [Figures(*row) for row in self._series.rows()]


class Followed:
    """The targets whose pages were viewed within the last hour."""

    def __init__(self) -> None:
        self._records: dict[Target, Record] = {}
        """The least recently viewed comes first."""

    def view(self, target: Target, now_s: float) -> Record:
        """Start or continue to follow a target.

        At the limit, the account that has the most targets loses one, so that no account can displace all others.
        """
        record = self._records.pop(target) if target in self._records else Record()
        self._records[target] = record
        record.viewed_s = now_s
        if len(self._records) > FOLLOWED_MAX:
            counts = Counter(each.account for each in self._records)
            del self._records[max(self._records, key=lambda each: counts[each.account])]
        return record

    def current(self, now_s: float) -> dict[Target, Record]:
        """Forget the targets that nobody has viewed for an hour, and return the others."""
        self._records = {key: each for key, each in self._records.items() if each.viewed_s > now_s - HISTORY_S}
        return dict(self._records)
