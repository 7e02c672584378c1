"""A node's accounts and the numbers that identify them in the engine.

Numbers are stable for the lifetime of the process, so they remain valid across reloads.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from natsfleet.shared.config.options.accounts import ALL_TIERS, AccountJetStream

if TYPE_CHECKING:
    from natsfleet.shared.config.options.node import Options

GLOBAL_ACCOUNT: Final = "$G"
SYSTEM_ACCOUNT: Final = "$SYS"
# These opt in a JWT account. `nsc` writes tags in lower case.
RESTRICT_READS_TAG: Final = "natsfleet:restrict-reads"
STAMP_PUBLISHERS_TAG: Final = "natsfleet:stamp-publishers"


def system_account(options: Options) -> str | None:
    """Return the system account's name, or None if it is disabled."""
    declared = any(account.name == SYSTEM_ACCOUNT for account in options.accounts)
    if options.system_account:
        return options.system_account
    return SYSTEM_ACCOUNT if declared or not options.no_system_account else None


def account_names(options: Options) -> tuple[str, ...]:
    """Return all account names. An implicit system account comes last."""
    system = system_account(options)
    names = (GLOBAL_ACCOUNT, *(account.name for account in options.accounts), *((system,) if system else ()))
    return tuple(dict.fromkeys(names))


def jetstream_limits_by_account(options: Options) -> dict[str, AccountJetStream | None]:
    """Return each account's JetStream limits, or None where JetStream is disabled.

    The global account is unlimited if no accounts other than the system account are configured.
    """
    system = system_account(options)
    declared: dict[str, AccountJetStream | None] = {account.name: account.jetstream for account in options.accounts}
    only_global = set(declared) <= {system} and not options.operators.enabled
    limits = {name: declared.get(name) for name in account_names(options)}
    if only_global:
        limits[GLOBAL_ACCOUNT] = AccountJetStream(storage_tiers=(ALL_TIERS,))
    return limits


class AccountNumbers:
    """Assigns sequential numbers to account names, starting at 0."""

    __slots__ = ("_names", "_numbers")

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}
        self._names: list[str] = []

    def number(self, name: str) -> int:
        """Return the account's number, assigning one if needed."""
        number = self._numbers.get(name)
        if number is None:
            number = self._numbers[name] = len(self._names)
            self._names.append(name)
        return number

    def name(self, number: int) -> str:
        return self._names[number]


def restricted_accounts(options: Options) -> frozenset[str]:
    """Return the known accounts that are listed in `fleet { restrict_reads }` or have the tag."""
    return _select_accounts(options, options.fleet.restrict_reads, RESTRICT_READS_TAG)


def stamped_accounts(options: Options) -> frozenset[str]:
    """Return the known accounts that are listed in `fleet { stamp_publishers }` or have the tag."""
    return _select_accounts(options, options.fleet.stamp_publishers, STAMP_PUBLISHERS_TAG) - {system_account(options)}


def _select_accounts(options: Options, listed: frozenset[str], tag: str) -> frozenset[str]:
    tagged = frozenset(
        account.name
        for account in options.accounts
        if account.claims is not None and tag in map(str.lower, account.claims.tags)
    )
    return tagged | listed.intersection(account_names(options)) if listed else tagged
