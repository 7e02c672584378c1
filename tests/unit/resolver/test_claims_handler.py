"""Conflict resolution when merging JWTs from other servers, and the cost of pushes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from natsfleet.resolver import claims_handler
from natsfleet.resolver.claims_handler import ClaimsHandler
from natsfleet.resolver.store import ClaimsStore
from natsfleet.shared.config.options.operators import OperatorOptions, ResolverDirectory
from tests.kit.config_files import options
from tests.kit.jwts import Issuer, account_jwt, operator_jwt

OPERATOR, ACCOUNT, OTHER = Issuer("operator"), Issuer("account"), Issuer("account")
OTHER_DIGEST = b"1" * 32


def make_handler(path: Path, store: ClaimsStore | None = None) -> ClaimsHandler:
    path.mkdir(exist_ok=True)
    directory = ResolverDirectory(path=str(path), may_delete=True)
    operators = OperatorOptions(trusted_keys=(OPERATOR.public,), directory=directory)
    return ClaimsHandler(
        store or ClaimsStore(directory), operators, system_account="", server=dict, is_active=lambda _: True
    )


def pack_line(at_s: int, name: str) -> str:
    claims = {"limits": {}, "type": "account", "version": 2}
    return f"{ACCOUNT.public}|{OPERATOR.issue(ACCOUNT.public, claims, name=name, iat=at_s, jti='same')}"


def test_newer_jwt_wins(tmp_path: Path) -> None:
    resolver, old, new = make_handler(tmp_path / "a"), pack_line(5, "old"), pack_line(6, "new")
    assert [bool(resolver.merge(line)) for line in (old, new, old, new)] == [True, True, False, False]
    assert resolver.lookup(ACCOUNT.public) == new.partition("|")[2].encode()


def test_equal_issue_times_converge(tmp_path: Path) -> None:
    """The result must not depend on the order of arrival. As with nsc, different JWTs can have the same ID."""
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


def delete_request(at_s: int, *, by: Issuer = OPERATOR, account: Issuer = ACCOUNT) -> str:
    return by.issue(by.public, {"type": "generic", "accounts": [account.public]}, iat=at_s)


def synchronize(asking: ClaimsHandler, answering: ClaimsHandler) -> None:
    for line in answering.pack(OTHER_DIGEST, now_s=0):
        asking.merge(line.decode())


def test_delete_reaches_the_server_that_missed_it_and_nothing_brings_the_account_back(tmp_path: Path) -> None:
    present, absent = make_handler(tmp_path / "a"), make_handler(tmp_path / "b")
    for handler in (present, absent):
        handler.merge(pack_line(5, "old"))
    assert not present.delete(delete_request(7)).error
    synchronize(present, absent)
    assert present.lookup(ACCOUNT.public) == b""
    synchronize(absent, present)
    assert absent.lookup(ACCOUNT.public) == b""
    assert absent.update(pack_line(7, "unseen").partition("|")[2]).error.endswith("it must be re-issued")

    restarted = make_handler(tmp_path / "a")
    assert not restarted.merge(pack_line(5, "old"))
    late = make_handler(tmp_path / "c")
    late.merge(pack_line(5, "old"))
    synchronize(late, restarted)
    assert late.lookup(ACCOUNT.public) == b"", "a restarted peer still passes the delete on"
    assert restarted.merge(pack_line(8, "new"))
    synchronize(restarted, absent)
    synchronize(absent, restarted)
    assert restarted.lookup(ACCOUNT.public) == absent.lookup(ACCOUNT.public) != b""


def test_hard_delete_leaves_no_jwt_and_holds_like_a_soft_one(tmp_path: Path) -> None:
    directory = ResolverDirectory(path=str(tmp_path / "a"), may_delete=True, deletes_files=True)
    present, absent = make_handler(tmp_path / "a", ClaimsStore(directory)), make_handler(tmp_path / "b")
    for handler in (present, absent):
        handler.merge(pack_line(5, "old"))
    request = delete_request(7)
    assert not present.delete(request).error
    assert [path.read_text() for path in (tmp_path / "a").rglob("*") if path.is_file()] == [request]

    restarted = make_handler(tmp_path / "a", ClaimsStore(directory))
    synchronize(restarted, absent)
    assert restarted.lookup(ACCOUNT.public) == b""
    synchronize(absent, restarted)
    assert absent.lookup(ACCOUNT.public) == b""

    assert restarted.merge(pack_line(8, "new"))
    assert not make_handler(tmp_path / "a").delete(delete_request(9)).error
    assert not make_handler(tmp_path / "a").merge(pack_line(8, "new")), "the later, soft delete counts"


def test_only_a_current_request_of_the_operator_deletes(tmp_path: Path) -> None:
    handler, line = make_handler(tmp_path), pack_line(5, "kept")
    handler.merge(line)
    wrong = (delete_request(4), delete_request(6, by=Issuer("operator")), delete_request(6, account=OTHER))
    for request in (*wrong, line.partition("|")[2], "nonsense"):
        assert not handler.merge(f"-{ACCOUNT.public}|{request}")
    assert handler.delete(delete_request(4)).error.endswith("jwt was re-issued after the delete")
    assert handler.lookup(ACCOUNT.public)


def test_delete_that_nats_server_has_recorded_holds(tmp_path: Path) -> None:
    request = delete_request(7)
    (tmp_path / f"{ACCOUNT.public}.jwt.deleted").write_text(request)
    handler = make_handler(tmp_path)
    assert not handler.merge(pack_line(7, "old"))
    assert handler.pack(OTHER_DIGEST, now_s=0) == [f"-{ACCOUNT.public}|{request}".encode(), b""]
    assert handler.pack(b"", now_s=0) == [b""], "a tool gets only accounts"


def test_delete_that_left_only_the_last_jwt_holds(tmp_path: Path) -> None:
    (tmp_path / f"{ACCOUNT.public}.jwt.deleted").write_text(pack_line(5, "old").partition("|")[2])
    handler = make_handler(tmp_path)
    assert not handler.merge(pack_line(5, "old"))
    assert handler.pack(OTHER_DIGEST, now_s=0) == [b""], "peers take only the operator's request for a delete"


def test_jwt_behind_a_symbolic_link_is_updated(tmp_path: Path) -> None:
    (tmp_path / "outside").write_text(pack_line(5, "old").partition("|")[2])
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / f"{ACCOUNT.public}.jwt").symlink_to(tmp_path / "outside")
    handler = make_handler(tmp_path / "a")
    assert not handler.merge(pack_line(4, "older"))
    assert handler.merge(pack_line(6, "new"))


def test_strict_operator_does_not_restrict_another() -> None:
    strict, signer = Issuer("operator"), Issuer("operator")
    first = operator_jwt(strict, signing_keys=[signer.public], strict_signing_key_usage=True)
    operators = options(f'operator: ["{first}", "{operator_jwt(OPERATOR)}"]\nresolver: MEMORY').operators
    handler = ClaimsHandler(ClaimsStore(None), operators, system_account="", server=dict, is_active=lambda _: True)
    errors = [handler.validate(account_jwt(ACCOUNT, issuer)).error for issuer in (signer, OPERATOR, strict)]
    assert errors == ["", "", "jwt update resulted in error - operator requires issuer to be a signing key"]


def test_post_quantum_jwt_is_refused_by_name(tmp_path: Path) -> None:
    token = OPERATOR.issue(ACCOUNT.public, {"type": "account", "version": 2}, header={"typ": "JWT", "alg": "ML-DSA-44"})
    assert "the post-quantum algorithm ML-DSA-44 is not supported" in make_handler(tmp_path).update(token).error
