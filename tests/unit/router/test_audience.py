"""Whether anybody listens is asked of the engine only when it may have changed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from services.router.audience import Audience
from services.shared.config.options.node import Options
from services.shared.engine.manual import ManualForwarding
from services.shared.member.engine_limits import engine_limits
from tests.unit.router.test_system_events import SYSTEM, Router


class Watched(Router):
    """A router whose audience is asked directly."""

    def __init__(self) -> None:
        super().__init__()
        self.audience = Audience(self.engine, account=SYSTEM)

    def wanted(self, *subjects: bytes) -> set[bytes]:
        return self.audience.wanting(subjects)


class Asked(ManualForwarding):
    """An engine that counts the questions."""

    __slots__ = ("questions",)

    def wanted(self, account, subjects):  # type: ignore[no-untyped-def]
        self.questions.append(list(subjects))
        return super().wanted(account, subjects)


def test_what_nobody_wants_is_not_asked_about_again() -> None:
    engine = Asked(engine_limits(Options(), memory_bytes=1 << 30), seed=1)
    engine.questions = []
    engine.install_account(SYSTEM)
    audience = Audience(engine, account=SYSTEM)
    for subjects in ((b"a", b"b"), (b"b", b"a"), (b"b", b"c")):
        assert audience.wanting(subjects) == set()
    assert engine.questions == [[b"a", b"b"], [b"c"]]
    audience.wanting([b"a"], afresh=True)
    assert engine.questions[2:] == [[b"a"]]


@pytest.mark.parametrize("subject", ["a", "*", ">"])
@pytest.mark.parametrize("remembers", [True, False])
def test_a_new_listener_is_noticed(subject: str, remembers: bool) -> None:
    router = Watched()
    if not remembers:
        options = replace(Options(), no_sublist_cache=True)
        router.engine.configure(engine_limits(options, memory_bytes=1 << 30))
    for _ in range(3):
        assert router.wanted(b"a", b"b") == set()
    router.listen(subject)
    assert b"a" in router.wanted(b"a", b"b")
    router.engine.feed(router.watcher, b"UNSUB 1\r\n")
    assert router.wanted(b"a", b"b") == set()


def test_what_the_control_plane_itself_listens_to_nobody_else_wants() -> None:
    router = Watched()
    router.engine.subscribe(account=SYSTEM, subject=b"a", tag=1)
    assert router.wanted(b"a") == set()
    router.listen("a")
    assert router.wanted(b"a") == {b"a"}


def test_an_account_that_there_is_not_has_no_listeners() -> None:
    router = Watched()
    assert Audience(router.engine, account=77).wanting([b"a"]) == set()
