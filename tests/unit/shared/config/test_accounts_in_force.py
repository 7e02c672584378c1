"""Which accounts of a resolver are in force, and what changes when that does."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from services.shared.config.account_changes import AccountChanges, changes_between, with_account_changes
from services.shared.config.accounts_in_force import in_force, outline
from services.shared.config.options.accounts import AccountOptions
from services.shared.config.options.node import Options
from services.shared.config.pushed_accounts import with_changed_accounts
from tests.kit.config_files import load
from tests.kit.jwts import Issuer, account_jwt, preloaded, trusting

OPERATOR, STRANGER = Issuer("operator"), Issuer("operator")
SYSTEM, STREAMS, IMPORTER, EXPORTER, LAST = (Issuer("account") for _ in range(5))


def importing(of: Issuer, by: Issuer) -> str:
    """The JWT of an account that imports from another one."""
    imported = {"name": "x", "subject": "x", "account": of.public, "type": "stream"}
    return account_jwt(by, OPERATOR, imports=[imported])


KEPT = {
    STREAMS.public: account_jwt(STREAMS, OPERATOR, limits={"disk_storage": -1}),
    IMPORTER.public: importing(EXPORTER, by=IMPORTER),
    EXPORTER.public: importing(LAST, by=EXPORTER),
    LAST.public: importing(IMPORTER, by=LAST),
}


def test_accounts_with_streams_are_in_force_without_being_called() -> None:
    assert in_force(KEPT, called=()) == {STREAMS.public}


def test_who_is_called_brings_those_that_it_imports_from() -> None:
    assert in_force(KEPT, called=[IMPORTER.public, SYSTEM.public]) == set(KEPT)


def test_what_is_no_jwt_says_nothing() -> None:
    assert {outline(text) for text in ("", "a.b.c", "nonsense", "..")} == {outline("")}


@pytest.mark.parametrize("name", ["", "x", "../../secret", "x 0\r\n\r\nPUB $SYS.REQ.SERVER.PING.VARZ", "OABC"])
def test_only_keys_of_accounts_are_asked_for(name: str) -> None:
    """Names go into requests to other servers and into addresses of web servers."""
    imported = [{"name": "x", "subject": "x", "account": each, "type": "stream"} for each in (name, LAST.public)]
    assert outline(account_jwt(IMPORTER, OPERATOR, imports=imported)).imports_from == (LAST.public,)


def running() -> Options:
    """The options of a node that has only its system account in force."""
    config = trusting(OPERATOR, system_account=SYSTEM.public) + preloaded({SYSTEM: account_jwt(SYSTEM, OPERATOR)})
    return load(config).options


def names(options: Options) -> list[str]:
    return [account.name for account in options.accounts]


def test_accounts_come_change_and_go_one_by_one() -> None:
    options = with_changed_accounts(running(), KEPT)
    assert names(options) == [SYSTEM.public, *KEPT]
    options = with_changed_accounts(
        options, {EXPORTER.public: "", LAST.public: account_jwt(LAST, OPERATOR, name="new")}
    )
    assert names(options) == [SYSTEM.public, STREAMS.public, IMPORTER.public, LAST.public]
    assert options.accounts[-1].claims is not None and options.accounts[-1].claims.name == "new"


def test_accounts_of_strangers_never_come_into_force() -> None:
    options = with_changed_accounts(running(), {LAST.public: account_jwt(LAST, STRANGER), EXPORTER.public: "nonsense"})
    assert names(options) == [SYSTEM.public]


def test_roles_take_over_only_what_is_different() -> None:
    gone, same, old, new, other = (AccountOptions(name=name) for name in ("gone", "same", "changes", "changes", "new"))
    new = replace(new, nkey="A")
    before, after = (replace(Options(), accounts=accounts) for accounts in ((gone, same, old), (same, new, other)))
    changes = changes_between(before, after)
    assert changes == AccountChanges(accounts=(new, other), gone=("gone",))
    assert with_account_changes(before, changes) == after
