"""Works out how long ago the accounts with streams were backed up."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Final

from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.streams.registry import Account
from services.shared.system.reports import AccountBackup
from services.shared.wire.stored_formats import BACKUP_TIMES_FORMAT

LISTED_MAX: Final = 1000
OVERDUE_INTERVALS: Final = 1.5
"""A run may take longer than the previous one, so a backup is not overdue after exactly one interval."""


def list_backup_ages(
    accounts: Iterable[Account], machine: MetaStateMachine, *, interval_s: float, now_s: float
) -> list[AccountBackup]:
    """Return the oldest backups. `interval_s` is 0 if none are expected."""
    if machine.store_format < BACKUP_TIMES_FORMAT:
        return []
    ages = []
    for account in accounts:
        last_s = machine.backups.get(account.name)
        if account.streams and account.limits is not None and (last_s is not None or interval_s):
            first = next(iter(account.streams.values()))
            age_s = max(now_s - (last_s or datetime.fromisoformat(first.created).timestamp()), 0)
            is_overdue = 0 < interval_s * OVERDUE_INTERVALS < age_s
            ages.append(AccountBackup(account.name, age_s, has_backup=last_s is not None, is_overdue=is_overdue))
    return sorted(ages, key=lambda each: -each.age_s)[:LISTED_MAX]
