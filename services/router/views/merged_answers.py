"""Merges the monitoring answers of a node's routers into one: lists of connections and subscriptions, orders about a
client."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple, TypeAlias

from services.router.views import connz, subsz
from services.shared.config.units import parse_duration_ns
from services.shared.member.request_options import FILTERS, OptionsError, read_options
from services.shared.wire.json_text import compact

JsonObject: TypeAlias = dict[str, Any]

_LISTS: Final = {
    "CONNZ": connz.MEMBERS,
    "ACCOUNT.CONNZ": connz.MEMBERS,
    "SUBSZ": subsz.MEMBERS,
    "ACCOUNT.SUBSZ": subsz.MEMBERS,
}
MERGED: Final = frozenset((*_LISTS, "KICK", "LDM"))
"""The endpoints that every router must answer. For the others, adding up counters is enough."""


class _Order(NamedTuple):
    key: Callable[[JsonObject], Any]
    descending: bool = True


def _time(member: str) -> Callable[[JsonObject], str]:
    # Without the zone, RFC 3339 times sort as text even when trailing zeros are left out.
    return lambda row: str(row[member]).removesuffix("Z")


_ORDERS: Final[Mapping[str, _Order]] = {
    "start": _Order(_time("start"), descending=False),
    "subs": _Order(itemgetter("subscriptions")),
    "pending": _Order(itemgetter("pending_bytes")),
    "msgs_to": _Order(itemgetter("out_msgs")),
    "msgs_from": _Order(itemgetter("in_msgs")),
    "bytes_to": _Order(itemgetter("out_bytes")),
    "bytes_from": _Order(itemgetter("in_bytes")),
    "last": _Order(_time("last_activity")),
    "idle": _Order(_time("last_activity"), descending=False),
    "uptime": _Order(_time("start")),
    "stop": _Order(_time("stop")),
    "reason": _Order(itemgetter("reason"), descending=False),
    "rtt": _Order(lambda row: parse_duration_ns(row.get("rtt") or "0s")),
}


class MergedRequest:
    """One request to an endpoint in `MERGED`. `body` is what each router is asked: everything up to the end of the page."""

    def __init__(self, endpoint: str, body: bytes) -> None:
        self.body = body
        self._options: JsonObject | None = None
        if endpoint in _LISTS:
            try:
                self._options = read_options(body, kind=endpoint, members={**FILTERS, **_LISTS[endpoint]})
            except OptionsError:
                return  # Every router answers with the same error.
            self.body = compact(self._options | {"offset": 0, "limit": sum(connz.page_bounds(self._options))})

    def merge(self, own: bytes, others: Sequence[bytes]) -> bytes:
        """The node's answer."""
        answers = [answer for answer in map(json.loads, (own, *others)) if "error" not in answer]
        if not answers:
            return own
        if self._options is not None:
            self._merge_pages([answer["data"] for answer in answers], self._options)
        return compact(answers[0])

    def _merge_pages(self, pages: Sequence[JsonObject], options: JsonObject) -> None:
        """Makes the first page the merged one."""
        first, (offset, limit) = pages[0], connz.page_bounds(options)
        first |= {"total": sum(page["total"] for page in pages), "offset": offset, "limit": limit}
        if "connections" not in first:
            rows = [row for page in pages for row in page.pop("subscriptions_list", ())][offset : offset + limit]
            first |= {"subscriptions_list": rows} if rows else {}
        elif first["connections"] is not None:
            rows = sorted((row for page in pages for row in page["connections"] or ()), key=itemgetter("cid"))
            if (order := _ORDERS.get(options.get("sort", ""))) is not None:
                rows.sort(key=order.key, reverse=order.descending)
            first["connections"] = rows[offset : offset + limit]
            first["num_connections"] = len(first["connections"])
