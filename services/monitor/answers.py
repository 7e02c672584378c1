"""HTTP answers from what servers told (reference: operations 6.1). Pure: values in, status, headers and bytes out."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Any, Final

from msgspec import Struct, field

from services.monitor.fleet import NOT_FOUND, UNAVAILABLE, Told
from services.monitor.json_pages import indented, written
from services.shared.wire.json_text import compact

_CALLBACK: Final = re.compile(r"[A-Za-z_$][\w$.\[\]]{0,127}", re.ASCII)
"""A function's name in a script, and nothing that could be more than that."""
_TEXT: Final = "text/plain; charset=utf-8"
_REFUSED: Final = 500
"""What servers call parameters that make no sense; over HTTP that is 400."""
NO_GROUPS: Final = "No Raft nodes registered"
NO_SUCH_GROUPS: Final = "No Raft nodes returned, check supplied filters"


class Form(Enum):
    """How a page looks."""

    PAGE = auto()
    DIAGNOSIS = auto()
    """Indented by three spaces."""
    GROUPS = auto()
    """Like a diagnosis; nothing to show is an error."""
    HEALTH = auto()
    """On one line, with the status in the HTTP answer, too."""
    STACKS = auto()
    """Plain text, whatever its type says."""
    VARIABLES = auto()


class Answer(Struct, frozen=True):
    """What goes back: the status, the body, its type, and further headers."""

    status: int
    body: bytes
    content_type: str
    headers: dict[str, str] = field(default_factory=dict)


def refusal(text: str, *, status: int = 400) -> Answer:
    """An error in plain text, without a newline at its end."""
    return Answer(status, text.encode(errors="replace"), _TEXT)


def not_found() -> Answer:
    """There is no such page."""
    return Answer(NOT_FOUND, b"404 page not found\n", _TEXT, {"X-Content-Type-Options": "nosniff"})


def page_of(told: Told, *, form: Form = Form.PAGE, callback: str = "") -> Answer:
    """What one server told as a page, or its error as a refusal."""
    if told.error and form is not Form.HEALTH:
        return refusal(told.error, status=_http_status(told))
    match form:
        case Form.HEALTH:
            # JSON in any case, since tools decode it without looking at the status.
            health = _health(told)
            status = health.pop("status_code", 200)
            return _json(compact(health), status=status, callback=callback)
        case Form.GROUPS if not told.data:
            return refusal(NO_GROUPS, status=NOT_FOUND)
        case Form.STACKS:
            return _json(_stacks(told).encode())
    return _json(_shown(told.text, form), callback=callback)


def page_of_all(told: Sequence[Told], *, form: Form = Form.PAGE, callback: str = "") -> Answer:
    """What many servers told, by their names; of servers with one name, the second is called by its id.

    Who did not answer or refused has an `error` with `code` and `description`. What all refuse is a refusal.
    """
    if len({(each.error, each.code) for each in told}) == 1 and told[0].error and told[0].code != UNAVAILABLE:
        return page_of(told[0], form=form)
    pages: dict[str, bytes] = {}
    status = 200
    for each in told:
        name = each.server.name if each.server.name not in pages else each.server.id
        if form is Form.HEALTH:
            health = _health(each)
            status = max(status, health.get("status_code", 200))
            pages[name] = compact(health)
        elif each.error:
            pages[name] = compact({"error": {"code": _http_status(each), "description": each.error}})
        else:
            pages[name] = compact(_stacks(each)) if form is Form.STACKS else each.text
    return _json(_shown(written(pages), form), status=status, callback=callback)


def _http_status(told: Told) -> int:
    return 400 if told.code == _REFUSED else told.code


def _health(told: Told) -> dict[str, Any]:
    if told.error:
        return {"status": "unavailable", "error": told.error, "status_code": _http_status(told)}
    health: dict[str, Any] = told.data
    return health


def _stacks(told: Told) -> str:
    profile: Mapping[str, Any] = told.data
    return b64decode(profile["profile"] or b"").decode(errors="replace") or str(profile["error"])


def _shown(text: bytes, form: Form) -> bytes:
    match form:
        case Form.HEALTH:
            return text
        case Form.DIAGNOSIS | Form.GROUPS:
            return indented(text, indent=3)
    return indented(text)


def _json(text: bytes, *, status: int = 200, callback: str = "") -> Answer:
    headers = {"Access-Control-Allow-Origin": "*"}
    if callback and _CALLBACK.fullmatch(callback):
        return Answer(status, callback.encode() + b"(" + text + b")", "application/javascript", headers)
    return Answer(status, text, "application/json", headers)
