"""The table of monitoring endpoints: the system request and query parser for each path.

`stats_key` is the endpoint's key in `http_req_stats`. Aliases share a key, and endpoints without one are not counted.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.monitor.system.client import ACCOUNT_STATISTICS
from natsfleet.monitor.web import query
from natsfleet.monitor.web.responses import PageFormat


class Endpoint(Struct, frozen=True):
    """A monitoring endpoint. `request_name` names the system request behind it, such as `VARZ`."""

    path: str
    request_name: str
    parse_query: query.QueryParser
    stats_key: str = ""
    page_format: PageFormat = PageFormat.STANDARD


ENDPOINTS: Final = (
    Endpoint("/varz", "VARZ", query.parse_no_params, "/varz"),
    Endpoint("/connz", "CONNZ", query.parse_connz, "/connz"),
    Endpoint("/subsz", "SUBSZ", query.parse_subsz, "/subsz"),
    Endpoint("/subscriptionsz", "SUBSZ", query.parse_subsz, "/subsz"),
    Endpoint("/routez", "ROUTEZ", query.parse_subscriptions, "/routez"),
    Endpoint("/gatewayz", "GATEWAYZ", query.parse_gatewayz, "/gatewayz"),
    Endpoint("/leafz", "LEAFZ", query.parse_leafz, "/leafz"),
    Endpoint("/accountz", "ACCOUNTZ", query.parse_accountz, "/accountz"),
    Endpoint("/accstatz", ACCOUNT_STATISTICS, query.parse_accstatz, "/accstatz"),
    Endpoint("/jsz", "JSZ", query.parse_jsz, "/jsz"),
    Endpoint("/healthz", "HEALTHZ", query.parse_healthz, "/healthz", PageFormat.HEALTH),
    Endpoint("/ipqueuesz", "IPQUEUESZ", query.parse_ipqueuesz, page_format=PageFormat.DIAGNOSTIC),
    Endpoint("/raftz", "RAFTZ", query.parse_raftz, page_format=PageFormat.RAFT_GROUPS),
    Endpoint("/stacksz", "PROFILEZ", query.parse_stacksz, page_format=PageFormat.STACKS),
    Endpoint("/expvarz", "EXPVARZ", query.parse_no_params, page_format=PageFormat.EXPVAR),
    Endpoint("/debug/vars", "EXPVARZ", query.parse_no_params, page_format=PageFormat.EXPVAR),
)
ROOT: Final = "/"
HTTP_REQUESTS: Final = "http_requests"
"""The request option that passes the per-endpoint request counts to the router."""


def normalize_base_path(configured: str) -> str:
    """Normalize `http_base_path` to a prefix with a leading slash, or an empty string if it is unset."""
    return clean_path(configured).removesuffix("/") if configured else ""


def clean_path(path: str) -> str:
    """Return the absolute path with empty, `.` and `..` segments resolved. A trailing slash is preserved."""
    segments: list[str] = []
    for segment in path.split("/"):
        if segment == "..":
            del segments[-1:]
        elif segment not in ("", "."):
            segments.append(segment)
    cleaned = "/" + "/".join(segments)
    return cleaned + "/" if segments and path.endswith("/") else cleaned
