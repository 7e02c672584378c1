"""Time-of-day connection restrictions in user JWTs."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from services.shared.identity.user_limits import UserLimits

SECOND_NS: Final = 1_000_000_000


def window_end_ns(limits: UserLimits, *, now_ns: int) -> int | None:
    """Return the latest end of the open windows, or None if none is open. The time zone defaults to the server's."""
    zone = ZoneInfo(limits.times_location) if limits.times_location else None
    now = datetime.fromtimestamp(now_ns / SECOND_NS, tz=zone)
    midnight = now.replace(hour=0, minute=0, second=0, microsecond=0)
    ends_ns = []
    for window in limits.times:
        start, end = (midnight + timedelta(seconds=second) for second in (window.start_s, window.end_s))
        if start > end:  # spans midnight
            if now < end:
                start -= timedelta(days=1)
            else:
                end += timedelta(days=1)
        if start < now < end:
            ends_ns.append(int(end.timestamp()) * SECOND_NS)
    return max(ends_ns, default=None)
