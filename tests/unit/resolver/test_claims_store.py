"""Capacity limits and cache eviction in the JWT store."""

from __future__ import annotations

from pathlib import Path

import pytest

from natsfleet.resolver.store import ClaimsStore, StoreFullError
from natsfleet.shared.config.options.operators import ResolverDirectory
from tests.kit.jwts import Issuer

ONE, TWO, THREE = (Issuer("account").public for _ in range(3))


def files(directory: Path) -> set[str]:
    return {path.stem for path in directory.iterdir()}


def test_full_store_rejects_new_accounts(tmp_path: Path) -> None:
    store = ClaimsStore(ResolverDirectory(path=str(tmp_path), limit=1))
    assert store.put(ONE, "a") and store.put(ONE, "b") and not store.put(ONE, "b")
    with pytest.raises(StoreFullError):
        store.put(TWO, "a")
    assert files(tmp_path) == {ONE}


def test_digest_and_listing_follow_changes(tmp_path: Path) -> None:
    directory, operator = ResolverDirectory(path=str(tmp_path)), Issuer("operator")
    store = ClaimsStore(directory)
    for account, expires_s in ((ONE, 0), (TWO, 20), (THREE, 0)):
        store.put(account, operator.issue(account, {}, exp=expires_s))
    assert store.unexpired(now_s=20) == [ONE, TWO, THREE]
    store.put(ONE, operator.issue(ONE, {}, exp=10))
    store.remove(THREE)
    assert (store.unexpired(now_s=20), store.unexpired(now_s=21)) == ([TWO], [])
    assert store.digest() == ClaimsStore(directory).digest() != bytes(32)


def test_full_cache_evicts_least_recently_used(tmp_path: Path) -> None:
    store = ClaimsStore(ResolverDirectory(path=str(tmp_path), limit=2, is_cache=True))
    store.put(ONE, "one")
    store.put(TWO, "two")
    assert store.find(ONE) == "one"
    store.put(THREE, "three")
    assert files(tmp_path) == set(store.tokens) == {ONE, THREE}


def test_cache_evicts_after_ttl(tmp_path: Path) -> None:
    now_s = 0.0
    directory = ResolverDirectory(path=str(tmp_path), is_cache=True, ttl_ns=10_000_000_000)
    store = ClaimsStore(directory, clock_s=lambda: now_s)
    store.put(ONE, "one")
    store.put(TWO, "two")
    now_s = 9.0
    store.find(TWO)
    store.expire()
    assert files(tmp_path) == {ONE, TWO}
    now_s = 10.0
    store.expire()
    assert files(tmp_path) == {TWO}


def test_memory_only_store() -> None:
    store = ClaimsStore(None)
    assert store.put(ONE, "one") and store.find(ONE) == "one" and store.remove(ONE)
    store.reload()
    assert store.find(ONE) == ""
