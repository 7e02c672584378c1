"""Selection of active resolver accounts, and incremental account updates."""

from __future__ import annotations

import pytest

from natsfleet.shared.config.jwt.active_accounts import find_active_accounts, summarize_account
from natsfleet.shared.config.jwt.pushed_accounts import with_changed_accounts
from natsfleet.shared.config.options.node import Options
from tests.kit.config_files import load
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config

OPERATOR, UNTRUSTED = Issuer("operator"), Issuer("operator")
SYSTEM, STREAMS, IMPORTER, EXPORTER, LAST = (Issuer("account") for _ in range(5))


def importing(exporter: Issuer, importer: Issuer) -> str:
    """Return the JWT of an account that imports from `exporter`."""
    imported = {"name": "x", "subject": "x", "account": exporter.public, "type": "stream"}
    return account_jwt(importer, OPERATOR, imports=[imported])


STORED = {
    STREAMS.public: account_jwt(STREAMS, OPERATOR, limits={"disk_storage": -1}),
    IMPORTER.public: importing(EXPORTER, importer=IMPORTER),
    EXPORTER.public: importing(LAST, importer=EXPORTER),
    LAST.public: importing(IMPORTER, importer=LAST),
}


def test_jetstream_accounts_are_always_active() -> None:
    assert find_active_accounts(STORED, requested=()) == {STREAMS.public}


def test_account_with_only_tiered_limits_is_always_active() -> None:
    token = account_jwt(STREAMS, OPERATOR, limits={"tiered_limits": {"R3": {"disk_storage": 5000}}})
    assert find_active_accounts({STREAMS.public: token}, requested=()) == {STREAMS.public}


def test_requested_account_activates_its_exporters() -> None:
    assert find_active_accounts(STORED, requested=[IMPORTER.public, SYSTEM.public]) == set(STORED)


def test_malformed_jwt_has_empty_summary() -> None:
    assert {summarize_account(text) for text in ("", "a.b.c", "nonsense", "..")} == {summarize_account("")}


@pytest.mark.parametrize("name", ["", "x", "../../secret", "x 0\r\n\r\nPUB $SYS.REQ.SERVER.PING.VARZ", "OABC"])
def test_summary_omits_invalid_account_keys(name: str) -> None:
    """Account names are inserted into subjects and resolver URLs."""
    imported = [{"name": "x", "subject": "x", "account": account, "type": "stream"} for account in (name, LAST.public)]
    assert summarize_account(account_jwt(IMPORTER, OPERATOR, imports=imported)).imports_from == (LAST.public,)


def running() -> Options:
    """Return options with only the system account loaded."""
    config = operator_config(OPERATOR, system_account=SYSTEM.public) + resolver_preload_config(
        {SYSTEM: account_jwt(SYSTEM, OPERATOR)}
    )
    return load(config).options


def names(options: Options) -> list[str]:
    return [account.name for account in options.accounts]


def test_accounts_are_added_updated_and_removed() -> None:
    options = with_changed_accounts(running(), STORED)
    assert names(options) == [SYSTEM.public, *STORED]
    options = with_changed_accounts(
        options, {EXPORTER.public: "", LAST.public: account_jwt(LAST, OPERATOR, name="new")}
    )
    assert names(options) == [SYSTEM.public, STREAMS.public, IMPORTER.public, LAST.public]
    assert options.accounts[-1].claims is not None and options.accounts[-1].claims.name == "new"


def test_untrusted_accounts_are_not_loaded() -> None:
    options = with_changed_accounts(running(), {LAST.public: account_jwt(LAST, UNTRUSTED), EXPORTER.public: "nonsense"})
    assert names(options) == [SYSTEM.public]
