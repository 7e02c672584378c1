"""Permissions compiled for the engine, once per distinct set of rules."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from services.shared.identity.permissions import Permissions

P = TypeVar("P")

CACHE_SIZE_MAX: Final = 4096
"""Maximum cache size. Needed because every JWT user may have distinct permissions."""


class PermissionCache(Generic[P]):
    """A bounded cache of compiled permissions."""

    __slots__ = ("_cache", "_compile")

    def __init__(self, compiler: Callable[[Permissions], P]) -> None:
        self._compile = compiler
        self._cache: dict[Permissions, P] = {}

    def get(self, permissions: Permissions | None) -> P | None:
        """Return the compiled permissions, or None if unrestricted. Raise ValueError for an invalid subject."""
        if permissions is None:
            return None
        compiled: P | None = self._cache.get(permissions)
        if compiled is None:
            if len(self._cache) >= CACHE_SIZE_MAX:
                del self._cache[next(iter(self._cache))]
            compiled = self._cache[permissions] = self._compile(permissions)
        return compiled

    def clear(self) -> None:
        self._cache.clear()
