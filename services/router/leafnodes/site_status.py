"""The INFO line in which an edge site tells its hub its state, and the rule for when a new one is due.

See `docs/design/operations.md#site-status`.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec
from msgspec.structs import replace

from natsfleet.shared.system.reports import (
    SITE_NAME_CHARS_MAX,
    SITE_TITLE_CHARS_MAX,
    SiteBacklog,
    SiteProblem,
    SiteStatus,
)
from natsfleet.shared.wire.untrusted_json import decode_json

STATUS_BYTES_MAX: Final = 8192
"""A status whose lists and texts are at their limits fits, even if each character takes four bytes."""
REPEAT_S: Final = 900
"""An unchanged status is sent again after this time."""
DISK_STEP_SHARE: Final = 0.01
MESSAGES_STEP_SHARE: Final = 0.05
"""A backlog that has shrunk by less is not reported again. One that has grown always is."""
AGE_STEP_S: Final = 60
AGE_STEP_SHARE: Final = 0.05


class _StatusInfo(msgspec.Struct, frozen=True):
    site_status: SiteStatus


def make_printable(text: str, chars_max: int) -> str:
    """Shorten a text, and replace the characters that could end a line or control a terminal."""
    return "".join(each if each.isprintable() else "\ufffd" for each in text[:chars_max])


def _clean(status: SiteStatus) -> SiteStatus:
    return replace(
        status,
        version=make_printable(status.version, SITE_NAME_CHARS_MAX),
        backlogs=[replace(each, stream=make_printable(each.stream, SITE_NAME_CHARS_MAX)) for each in status.backlogs],
        problems=[
            SiteProblem(
                make_printable(each.kind, SITE_NAME_CHARS_MAX), make_printable(each.title, SITE_TITLE_CHARS_MAX)
            )
            for each in status.problems
        ],
    )


def encode_status(status: SiteStatus) -> bytes:
    return b"INFO " + msgspec.json.encode(_StatusInfo(_clean(status))) + b"\r\n"


def parse_status(text: bytes) -> SiteStatus:
    """Parse the argument of INFO. Raise InvalidJsonError."""
    return _clean(decode_json(text, _StatusInfo, bytes_max=STATUS_BYTES_MAX).site_status)


def is_due(sent: SiteStatus, current: SiteStatus, *, elapsed_s: float) -> bool:
    """Return whether the hub's view, which is `sent` with its ages advanced, differs noticeably from `current`."""
    earlier = {each.stream: each for each in sent.backlogs}
    return (
        elapsed_s >= REPEAT_S
        or (sent.problems, sent.problems_total) != (current.problems, current.problems_total)
        or sent.is_counted != current.is_counted
        or sent.is_disk_low != current.is_disk_low
        or abs(sent.disk_free_bytes - current.disk_free_bytes) > DISK_STEP_SHARE * current.disk_total_bytes
        or sent.disk_total_bytes != current.disk_total_bytes
        or not current.unsent <= sent.unsent <= (1 + MESSAGES_STEP_SHARE) * current.unsent
        or earlier.keys() != {each.stream for each in current.backlogs}
        or any(_has_changed(earlier[each.stream], each, elapsed_s) for each in current.backlogs)
    )


def _has_changed(sent: SiteBacklog, current: SiteBacklog, elapsed_s: float) -> bool:
    if sent.max_age_s != current.max_age_s or bool(sent.unsent) != bool(current.unsent):
        return True
    tolerance_s = min(max(AGE_STEP_S, AGE_STEP_SHARE * current.age_s), AGE_STEP_SHARE * (current.max_age_s or math.inf))
    return bool(sent.unsent) and abs(sent.age_s + elapsed_s - current.age_s) > tolerance_s
