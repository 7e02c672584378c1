"""Merge the responses of a node's routers to `MERGED_ENDPOINTS`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from natsfleet.router.monitoring.explain import delivery
from natsfleet.router.monitoring.pages import connz, subsz
from natsfleet.shared.config.units import parse_duration_ns
from natsfleet.shared.system.requests import OptionsError, parse_request_options
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, parse_json

_PageOptions: TypeAlias = connz.ConnzOptions | subsz.SubszOptions
_LISTS: Final[Mapping[str, type[_PageOptions]]] = {
    "CONNZ": connz.ConnzOptions,
    "ACCOUNT.CONNZ": connz.ConnzOptions,
    "SUBSZ": subsz.SubszOptions,
    "ACCOUNT.SUBSZ": subsz.SubszOptions,
}
MERGED_ENDPOINTS: Final = frozenset((*_LISTS, "KICK", "LDM", "WHYDELIVERY"))
"""The endpoints that every router must answer. For the others, adding up counters is enough."""


class _SortOrder(NamedTuple):
    key: Callable[[JsonObject], Any]
    descending: bool = True


def _time(key: str) -> Callable[[JsonObject], str]:
    # Without the zone, RFC 3339 times sort as text even when trailing zeros are left out.
    return lambda row: str(row[key]).removesuffix("Z")


_SORT_ORDERS: Final[Mapping[str, _SortOrder]] = {
    "start": _SortOrder(_time("start"), descending=False),
    "subs": _SortOrder(itemgetter("subscriptions")),
    "pending": _SortOrder(itemgetter("pending_bytes")),
    "msgs_to": _SortOrder(itemgetter("out_msgs")),
    "msgs_from": _SortOrder(itemgetter("in_msgs")),
    "bytes_to": _SortOrder(itemgetter("out_bytes")),
    "bytes_from": _SortOrder(itemgetter("in_bytes")),
    "last": _SortOrder(_time("last_activity")),
    "idle": _SortOrder(_time("last_activity"), descending=False),
    "uptime": _SortOrder(_time("start")),
    "stop": _SortOrder(_time("stop")),
    "reason": _SortOrder(itemgetter("reason"), descending=False),
    "rtt": _SortOrder(lambda row: parse_duration_ns(row.get("rtt") or "0s")),
    "rate_wait": _SortOrder(lambda row: row.get("rate_limit", {}).get("waited_ns", 0)),
    "rate_from": _SortOrder(lambda row: row.get("rates", {}).get("in_msgs", 0)),
    "rate_to": _SortOrder(lambda row: row.get("rates", {}).get("out_msgs", 0)),
    "rate_pending": _SortOrder(lambda row: row.get("rates", {}).get("pending_bytes", 0)),
}


class MergedRequest:
    """A request to one of `MERGED_ENDPOINTS`.

    `body` asks each router for all rows up to the end of the requested page.
    """

    def __init__(self, endpoint: str, body: bytes) -> None:
        self.body = body
        self._endpoint = endpoint
        self._options: _PageOptions | None = None
        if endpoint in _LISTS:
            try:
                self._options = parse_request_options(body, _LISTS[endpoint])
            except OptionsError:
                return  # Every router answers with the same error.
            self.body = encode_json(replace(self._options, offset=0, limit=sum(connz.page_bounds(self._options))))

    def merge(self, local: bytes, others: Sequence[bytes]) -> bytes:
        """Combine the routers' responses into one."""
        decoded = (parse_json(text, bytes_max=BULK_BYTES_MAX) for text in (local, *others))
        responses = [response for response in decoded if "error" not in response]
        if not responses:
            return local
        if self._options is not None:
            self._merge_pages([response["data"] for response in responses], self._options)
        elif self._endpoint == "WHYDELIVERY":
            first = responses[0]["data"]
            for response in responses[1:]:
                delivery.merge_cases(first["cases"], response["data"]["cases"])
            first["sentence"] = delivery.summarize(first["subject"], first["account"], first["cases"])
        return encode_json(responses[0])

    def _merge_pages(self, pages: Sequence[JsonObject], options: _PageOptions) -> None:
        """Merge all pages into the first, in place."""
        first, (offset, limit) = pages[0], connz.page_bounds(options)
        first |= {"total": sum(page["total"] for page in pages), "offset": offset, "limit": limit}
        if isinstance(options, subsz.SubszOptions):
            rows = [row for page in pages for row in page.pop("subscriptions_list", ())][offset : offset + limit]
            first |= {"subscriptions_list": rows} if rows else {}
        elif first["connections"] is not None:
            rows = sorted((row for page in pages for row in page["connections"] or ()), key=itemgetter("cid"))
            if (order := _SORT_ORDERS.get(options.sort)) is not None:
                rows.sort(key=order.key, reverse=order.descending)
            first["connections"] = rows[offset : offset + limit]
            first["num_connections"] = len(first["connections"])
