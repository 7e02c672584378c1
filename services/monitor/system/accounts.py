"""Finds the account that an operator names."""

from __future__ import annotations

from typing import Final

from services.monitor.system.client import ACCOUNT_STATISTICS, ServerQueryClient
from services.monitor.system.shapes import list_of, record, text
from services.shared.accounts.registry import GLOBAL_ACCOUNT

_ACCOUNTS: Final = record({"account_statz": list_of(record({"acc": text, "name": text}))})


class AmbiguousAccountError(Exception):
    """Several account JWTs have the name."""


async def resolve_account(servers: ServerQueryClient, name: str) -> str:
    """Return the ID of the account with this ID or JWT name. An unknown name is returned as it is."""
    if name in ("", GLOBAL_ACCOUNT):
        return GLOBAL_ACCOUNT
    [reply] = await servers.query(ACCOUNT_STATISTICS, {"include_unused": True}, shape=_ACCOUNTS)
    rows = reply.data["account_statz"] if reply.data else []
    found: list[str] = sorted(row["acc"] for row in rows if name in (row["acc"], row["name"]))
    if name in found or not found:
        return name
    if len(found) > 1:
        raise AmbiguousAccountError(f"several accounts are named {name!r}; use one of the keys {', '.join(found)}")
    return found[0]
