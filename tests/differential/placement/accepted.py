"""The differences in responses that are intended. `docs/compatibility.md` lists each."""

from __future__ import annotations

from tests.differential.placement.stream_run import Situation


def accepted_reason(situation: Situation, *, ours: int, theirs: int) -> str:
    """Return why the two error codes may differ, or an empty string. Code 0 is success."""
    return ""
