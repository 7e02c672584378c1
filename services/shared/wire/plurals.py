"""Counts in English sentences."""

from __future__ import annotations


def counted(count: int, singular: str, plural: str = "") -> str:
    """Return `1 message` or `2,000 messages`. Give the `plural` if it is irregular, or if a verb has to agree."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"
