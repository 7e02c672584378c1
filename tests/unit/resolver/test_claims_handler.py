"""Conflict resolution when merging JWTs from other servers, and the cost of pushes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from services.resolver import claims_handler
from services.resolver.claims_handler import ClaimsHandler
from services.resolver.store import ClaimsStore
from services.shared.config.options.operators import OperatorOptions, ResolverDirectory
from tests.kit.jwts import Issuer, account_jwt

OPERATOR, ACCOUNT, OTHER = Issuer("operator"), Issuer("account"), Issuer("account")


def make_handler(path: Path, store: ClaimsStore | None = None) -> ClaimsHandler:
    path.mkdir(exist_ok=True)
    directory = ResolverDirectory(path=str(path))
    options = OperatorOptions(trusted_keys=(OPERATOR.public,), directory=directory)
    return ClaimsHandler(
        store or ClaimsStore(directory), options, system_account="", server=dict, is_active=lambda _: True
    )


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


def test_an_update_verifies_one_signature_unless_it_is_older(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    handler, verified, verify = make_handler(tmp_path), list[str](), claims_handler.verify_jwt
    old, new = (pack_line(at_s, "a").partition("|")[2] for at_s in (5, 6))
    monkeypatch.setattr(claims_handler, "verify_jwt", lambda token, kind: verified.append(token) or verify(token, kind))
    assert [bool(handler.update(token).error) for token in (old, new, old)] == [False, False, True]
    assert verified == [old, new, old, new]


def test_a_batch_of_pushes_shares_one_fsync_of_the_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, synced = ClaimsStore(ResolverDirectory(path=str(tmp_path))), list[bool]()
    handler = make_handler(tmp_path, store)
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.path.isdir(fd)))
    with store.batch():
        results = [handler.update(account_jwt(account, OPERATOR)) for account in (ACCOUNT, OTHER)]
    assert handler.make_durable(results) == results
    assert synced == [False, False, True]
    handler.update(account_jwt(ACCOUNT, OPERATOR, name="alone"))
    assert synced[3:] == [False, True]


def test_no_push_is_confirmed_until_the_directory_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, token = ClaimsStore(ResolverDirectory(path=str(tmp_path))), account_jwt(ACCOUNT, OPERATOR)
    handler = make_handler(tmp_path, store)

    def fail_for_directories(fd: int) -> None:
        if os.path.isdir(fd):
            raise OSError("the disk has failed")

    def push() -> str:
        with store.batch():
            result = handler.update(token)
        return handler.make_durable([result])[0].error

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail_for_directories)
        assert [push().endswith("the disk has failed") for _ in range(2)] == [True, True]
    assert not push()
