"""The table of the monitoring port: which path asks for what, and how its parameters are read (reference: operations 6).

`counted` is the name under which `http_req_stats` counts requests, the same for both spellings of a path; what is empty is
not counted.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.monitor import query
from services.monitor.answers import Form
from services.monitor.fleet import ACCOUNT_STATISTICS


class Endpoint(Struct, frozen=True):
    """One path. `asks` is the word by which servers are asked for it."""

    path: str
    asks: str
    read: query.Read
    counted: str = ""
    form: Form = Form.PAGE


ENDPOINTS: Final = (
    Endpoint("/varz", "VARZ", query.nothing, "/varz"),
    Endpoint("/connz", "CONNZ", query.connz, "/connz"),
    Endpoint("/subsz", "SUBSZ", query.subsz, "/subsz"),
    Endpoint("/subscriptionsz", "SUBSZ", query.subsz, "/subsz"),
    Endpoint("/routez", "ROUTEZ", query.routez, "/routez"),
    Endpoint("/gatewayz", "GATEWAYZ", query.gatewayz, "/gatewayz"),
    Endpoint("/leafz", "LEAFZ", query.leafz, "/leafz"),
    Endpoint("/accountz", "ACCOUNTZ", query.accountz, "/accountz"),
    Endpoint("/accstatz", ACCOUNT_STATISTICS, query.accstatz, "/accstatz"),
    Endpoint("/jsz", "JSZ", query.jsz, "/jsz"),
    Endpoint("/healthz", "HEALTHZ", query.healthz, "/healthz", Form.HEALTH),
    Endpoint("/ipqueuesz", "IPQUEUESZ", query.ipqueuesz, form=Form.DIAGNOSIS),
    Endpoint("/raftz", "RAFTZ", query.raftz, form=Form.GROUPS),
    Endpoint("/stacksz", "PROFILEZ", query.stacksz, form=Form.STACKS),
    Endpoint("/expvarz", "EXPVARZ", query.nothing, form=Form.VARIABLES),
    Endpoint("/debug/vars", "EXPVARZ", query.nothing, form=Form.VARIABLES),
)
ROOT: Final = "/"
HTTP_REQUESTS: Final = "http_requests"
"""The option by which the router learns how often each page was asked for."""


def base_path(configured: str) -> str:
    """`http_base_path` as the prefix of all paths: cleaned, with a slash in front; empty for none."""
    return clean_path(configured).removesuffix("/") if configured else ""


def clean_path(path: str) -> str:
    """The path without empty, `.` and `..` elements, absolute; a slash at the end stays."""
    kept: list[str] = []
    for element in path.split("/"):
        if element == "..":
            del kept[-1:]
        elif element not in ("", "."):
            kept.append(element)
    cleaned = "/" + "/".join(kept)
    return cleaned + "/" if kept and path.endswith("/") else cleaned
