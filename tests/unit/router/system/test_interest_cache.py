"""The interest cache queries the engine only when interest may have changed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from natsfleet.router.system.events import InterestCache
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.limits import engine_limits
from tests.unit.router.system.test_events import SYSTEM, Router


class CachingRouter(Router):
    """A test router with an interest cache for the system account."""

    def __init__(self) -> None:
        super().__init__()
        self.cache = InterestCache(self.engine, account=SYSTEM)

    def with_interest(self, *subjects: bytes) -> set[bytes]:
        return self.cache.with_interest(subjects)


class RecordingEngine:
    """Records the interest queries that reach an engine."""

    def __init__(self, engine):
        self._engine = engine
        self.interest_stamp = engine.interest_stamp
        self.queries = []

    def has_interest(self, account, subjects):
        self.queries.append(list(subjects))
        return self._engine.has_interest(account, subjects)


def test_no_interest_is_cached() -> None:
    router = Router()
    engine = RecordingEngine(router.engine)
    cache = InterestCache(engine, account=SYSTEM)
    engine.interest_stamp(SYSTEM)
    router.engine.disconnect(router.watcher)  # The engine publishes the account's stamp with its next event.
    for subjects in ((b"a", b"b"), (b"b", b"a"), (b"b", b"c")):
        assert cache.with_interest(subjects) == set()
    assert engine.queries == [[b"a", b"b"], [b"c"]]
    cache.with_interest([b"a"], refresh=True)
    assert engine.queries[2:] == [[b"a"]]


@pytest.mark.parametrize("subject", ["a", "*", ">"])
@pytest.mark.parametrize("sublist_cache", [True, False])
def test_new_subscription_invalidates_cache(subject: str, sublist_cache: bool) -> None:
    router = CachingRouter()
    if not sublist_cache:
        options = replace(Options(), no_sublist_cache=True)
        router.engine.configure(engine_limits(options, memory_bytes=1 << 30))
    for _ in range(3):
        assert router.with_interest(b"a", b"b") == set()
    router.subscribe(subject)
    assert b"a" in router.with_interest(b"a", b"b")
    router.engine.feed(router.watcher, b"UNSUB 1\r\n")
    assert router.with_interest(b"a", b"b") == set()


def test_internal_subscriptions_are_ignored() -> None:
    router = CachingRouter()
    router.engine.subscribe(account=SYSTEM, subject=b"a", tag=1)
    assert router.with_interest(b"a") == set()
    router.subscribe("a")
    assert router.with_interest(b"a") == {b"a"}


def test_unknown_account_has_no_interest() -> None:
    router = CachingRouter()
    assert InterestCache(router.engine, account=77).with_interest([b"a"]) == set()
