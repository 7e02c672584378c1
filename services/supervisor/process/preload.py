"""Imports the libraries that several roles use before the roles are forked, so that they share the memory (ADR-0002)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from importlib import import_module

from services.supervisor.node.roles import RoleSpec


def list_shared_modules(roles: Iterable[RoleSpec]) -> list[str]:
    """Return the modules that more than one of these roles would import."""
    users = Counter(module for role in roles for module in role.libraries)
    return [module for module, count in users.items() if count > 1]


def preload(modules: Iterable[str]) -> None:
    """Import the modules into this process. None of them may start a thread."""
    for module in modules:
        import_module(module)
