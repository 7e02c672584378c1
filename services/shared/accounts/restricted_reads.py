"""The accounts whose stream reads obey their users' subscribe permissions (ADR-0035)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from services.shared.accounts.registry import account_names

if TYPE_CHECKING:
    from services.shared.config.options.node import Options

ACCOUNT_TAG: Final = "natsfleet:restrict-reads"
"""Opts in a JWT account. `nsc` writes tags in lower case."""


def restricted_accounts(options: Options) -> frozenset[str]:
    """Return the known accounts that are listed in `fleet { restrict_reads }` or have the tag."""
    tagged = frozenset(
        account.name
        for account in options.accounts
        if account.claims is not None and ACCOUNT_TAG in map(str.lower, account.claims.tags)
    )
    listed = options.fleet.restrict_reads
    return tagged | listed.intersection(account_names(options)) if listed else tagged
