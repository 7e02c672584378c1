"""Permissions compiled for the engine, once per distinct set of rules."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.engine.native import CompiledPermissions
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.identity.permissions import Permissions

CACHE_SIZE_MAX: Final = 4096
"""Maximum cache size. Needed because every JWT user may have distinct permissions."""


class PermissionCache:
    """A bounded cache of compiled permissions."""

    __slots__ = ("_cache",)

    def __init__(self) -> None:
        self._cache: dict[Permissions, CompiledPermissions] = {}

    def get(self, permissions: Permissions | None) -> CompiledPermissions | None:
        """Return the compiled permissions, or None if unrestricted. Raise ValueError for an invalid subject."""
        if permissions is None:
            return None
        compiled = self._cache.get(permissions)
        if compiled is None:
            if len(self._cache) >= CACHE_SIZE_MAX:
                del self._cache[next(iter(self._cache))]
            compiled = self._cache[permissions] = compile_permissions(permissions)
        return compiled

    def clear(self) -> None:
        self._cache.clear()
