"""Render servers' replies to system requests as HTTP responses."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Any, Final

import msgspec
from msgspec import Struct, field

from natsfleet.monitor.system.client import NOT_FOUND, UNAVAILABLE, ServerReply
from natsfleet.monitor.system.raw_json import indent_json, join_object
from natsfleet.monitor.system.views import Healthz, Profilez
from natsfleet.shared.wire.json_text import encode_json

_CALLBACK: Final = re.compile(r"[A-Za-z_$][\w$.\[\]]{0,127}", re.ASCII)
"""Matches a safe JSONP callback: a function name and no other script."""
_TEXT: Final = "text/plain; charset=utf-8"
_INVALID_OPTIONS_CODE: Final = 500
"""The error code that servers return for invalid options. It maps to HTTP 400."""
NO_GROUPS: Final = "No Raft nodes registered"


class PageFormat(Enum):
    """The output format of a monitoring endpoint."""

    STANDARD = auto()
    DIAGNOSTIC = auto()
    """JSON indented by three spaces."""
    RAFT_GROUPS = auto()
    """Like `DIAGNOSTIC`, but an empty result is a 404."""
    HEALTH = auto()
    """Single-line JSON; the health status also sets the HTTP status."""
    STACKS = auto()
    """Plain text, although served with the JSON content type."""
    EXPVAR = auto()


PAGE_TYPES: Final[Mapping[PageFormat, type]] = {
    PageFormat.RAFT_GROUPS: object,
    PageFormat.HEALTH: Healthz,
    PageFormat.STACKS: Profilez,
}
"""What the formats read from a reply. The others forward it without decoding."""


class HttpResponse(Struct, frozen=True):
    """An HTTP response: status, body, content type and extra headers."""

    status: int
    body: bytes
    content_type: str
    headers: dict[str, str] = field(default_factory=dict)


def render_error(text: str, *, status: int = 400) -> HttpResponse:
    """Return a plain-text error response with no trailing newline."""
    return HttpResponse(status, text.encode(errors="replace"), _TEXT)


def render_report(body: object, *, status: int = 200) -> HttpResponse:
    """Return what the monitor has worked out itself, as indented JSON."""
    text = indent_json(msgspec.json.encode(body))
    return HttpResponse(status, text, "application/json", {"Cache-Control": "no-store"})


def render_not_found() -> HttpResponse:
    """Return the 404 response for an unknown path."""
    return HttpResponse(NOT_FOUND, b"404 page not found\n", _TEXT, {"X-Content-Type-Options": "nosniff"})


def render_reply(
    reply: ServerReply, *, page_format: PageFormat = PageFormat.STANDARD, callback: str = ""
) -> HttpResponse:
    """Render one server's reply, or its error."""
    if reply.error and page_format is not PageFormat.HEALTH:
        return render_error(reply.error, status=_http_status(reply))
    match page_format:
        case PageFormat.HEALTH:
            # Always JSON, because tools decode the body without checking the status.
            health = _extract_health(reply)
            status = health.pop("status_code", 200)
            return _render_json(encode_json(health), status=status, callback=callback)
        case PageFormat.RAFT_GROUPS if not reply.data:
            return render_error(NO_GROUPS, status=NOT_FOUND)
        case PageFormat.STACKS:
            return _render_json(_extract_stacks(reply).encode())
    return _render_json(_format_body(reply.raw_json, page_format), callback=callback)


def render_replies(
    replies: Sequence[ServerReply], *, page_format: PageFormat = PageFormat.STANDARD, callback: str = ""
) -> HttpResponse:
    """Render several servers' replies as one object keyed by server name, or by ID if the name is already taken.

    A server that timed out or rejected the request gets an `error` with `code` and `description`. If all servers
    rejected it with the same error, that error is the response.
    """
    if (
        len({(reply.error, reply.code) for reply in replies}) == 1
        and replies[0].error
        and replies[0].code != UNAVAILABLE
    ):
        return render_reply(replies[0], page_format=page_format)
    pages: dict[str, bytes] = {}
    status = 200
    for reply in replies:
        name = reply.server.name if reply.server.name not in pages else reply.server.id
        if page_format is PageFormat.HEALTH:
            health = _extract_health(reply)
            status = max(status, health.get("status_code", 200))
            pages[name] = encode_json(health)
        elif reply.error:
            pages[name] = encode_json({"error": {"code": _http_status(reply), "description": reply.error}})
        else:
            pages[name] = encode_json(_extract_stacks(reply)) if page_format is PageFormat.STACKS else reply.raw_json
    return _render_json(_format_body(join_object(pages), page_format), status=status, callback=callback)


def _http_status(reply: ServerReply) -> int:
    return 400 if reply.code == _INVALID_OPTIONS_CODE else reply.code


def _extract_health(reply: ServerReply) -> dict[str, Any]:
    if reply.error:
        return {"status": "unavailable", "error": reply.error, "status_code": _http_status(reply)}
    return dict(reply.data)


def _extract_stacks(reply: ServerReply) -> str:
    result = msgspec.convert(reply.data, Profilez)
    return (result.profile or b"").decode(errors="replace") or result.error


def _format_body(text: bytes, page_format: PageFormat) -> bytes:
    match page_format:
        case PageFormat.HEALTH:
            return text
        case PageFormat.DIAGNOSTIC | PageFormat.RAFT_GROUPS:
            return indent_json(text, indent=3)
    return indent_json(text)


def _render_json(text: bytes, *, status: int = 200, callback: str = "") -> HttpResponse:
    """`PageGuard` has refused the pages that may not read this."""
    headers = {"Access-Control-Allow-Origin": "*"}
    if callback and _CALLBACK.fullmatch(callback):
        return HttpResponse(status, callback.encode() + b"(" + text + b")", "application/javascript", headers)
    return HttpResponse(status, text, "application/json", headers)
