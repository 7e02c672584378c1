"""Finds the account that an operator names."""

from __future__ import annotations

from services.monitor.system.client import ACCOUNT_STATISTICS, ServerQueryClient
from services.monitor.system.reports import fetch
from services.monitor.system.views import Accstatz
from services.shared.accounts.registry import GLOBAL_ACCOUNT


class AmbiguousAccountError(Exception):
    """Several account JWTs have the name."""


async def resolve_account(servers: ServerQueryClient, name: str) -> str:
    """Return the ID of the account with this ID or JWT name. An unknown name is returned as it is."""
    if name in ("", GLOBAL_ACCOUNT):
        return GLOBAL_ACCOUNT
    page = await fetch(servers, servers.local, ACCOUNT_STATISTICS, {"include_unused": True}, Accstatz) or Accstatz()
    found = sorted(row.acc for row in page.account_statz or () if name in (row.acc, row.name))
    if name in found or not found:
        return name
    if len(found) > 1:
        raise AmbiguousAccountError(f"several accounts are named {name!r}; use one of the keys {', '.join(found)}")
    return found[0]
