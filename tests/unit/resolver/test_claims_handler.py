"""Conflict resolution when merging JWTs from other servers."""

from __future__ import annotations

from pathlib import Path

import pytest

from services.resolver.claims_handler import ClaimsHandler
from services.resolver.store import ClaimsStore
from services.shared.config.options.operators import OperatorOptions, ResolverDirectory
from tests.kit.jwts import Issuer, account_jwt

OPERATOR, ACCOUNT, OTHER = Issuer("operator"), Issuer("account"), Issuer("account")


def make_handler(path: Path) -> ClaimsHandler:
    path.mkdir()
    directory = ResolverDirectory(path=str(path))
    options = OperatorOptions(trusted_keys=(OPERATOR.public,), directory=directory)
    return ClaimsHandler(ClaimsStore(directory), options, system_account="", server=dict, is_active=lambda _: True)


def pack_line(at_s: int, name: str) -> str:
    claims = {"limits": {}, "type": "account", "version": 2}
    return f"{ACCOUNT.public}|{OPERATOR.issue(ACCOUNT.public, claims, name=name, iat=at_s)}"


def test_newer_jwt_wins(tmp_path: Path) -> None:
    resolver, old, new = make_handler(tmp_path / "a"), pack_line(5, "old"), pack_line(6, "new")
    assert [bool(resolver.merge(line)) for line in (old, new, old, new)] == [True, True, False, False]
    assert resolver.lookup(ACCOUNT.public) == new.partition("|")[2].encode()


def test_equal_issue_times_converge(tmp_path: Path) -> None:
    """The result must not depend on the order of arrival."""
    lines = [pack_line(5, "one"), pack_line(5, "two")]
    resolvers = [make_handler(tmp_path / "a"), make_handler(tmp_path / "b")]
    for resolver, order in zip(resolvers, (lines, lines[::-1]), strict=True):
        for line in order * 2:
            resolver.merge(line)
    assert resolvers[0].lookup(ACCOUNT.public) == resolvers[1].lookup(ACCOUNT.public) != b""


@pytest.mark.parametrize("line", ["", "|", "nonsense", f"{OTHER.public}|{account_jwt(ACCOUNT, OPERATOR)}"])
def test_invalid_pack_line_is_ignored(tmp_path: Path, line: str) -> None:
    assert not make_handler(tmp_path / "a").merge(line)
