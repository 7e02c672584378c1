"""Subject mapping options."""

from __future__ import annotations

from msgspec import Struct


class MappingDestination(Struct, frozen=True, kw_only=True):
    """One destination of a subject mapping; `weight` is a percentage."""

    subject: str
    weight: int = 100
    cluster: str = ""


class SubjectMapping(Struct, frozen=True, kw_only=True):
    """A source subject and its weighted destinations."""

    source: str
    destinations: tuple[MappingDestination, ...]
