"""Which other servers there are."""

from __future__ import annotations

import pytest

from services.shared.member.known_servers import SERVERS_MAX, SILENCE_MAX_NS, SWEEP_NS, KnownServers, server_of


def test_a_server_is_new_once_and_never_oneself() -> None:
    known = KnownServers("ME")
    assert [known.heard(name, 1) for name in ("A", "A", "ME", "B")] == [True, False, False, True]
    assert known.ids() == {"A", "B"}


def test_a_server_that_ends_is_forgotten_at_once() -> None:
    known = KnownServers("ME")
    known.heard("A", 1)
    known.gone("A")
    known.gone("NEVER")
    assert known.ids() == frozenset() and known.heard("A", 2)


def test_a_server_that_is_silent_for_too_long_is_forgotten() -> None:
    known = KnownServers("ME")
    known.heard("A", 0)
    known.heard("B", SILENCE_MAX_NS)
    known.sweep(SILENCE_MAX_NS)
    assert known.ids() == {"A", "B"}
    known.sweep(SILENCE_MAX_NS + SWEEP_NS - 1)
    assert known.ids() == {"A", "B"}, "it is not looked after all the time"
    known.sweep(SILENCE_MAX_NS + SWEEP_NS)
    assert known.ids() == {"B"}


def test_servers_are_known_by_name_as_long_as_they_are_there() -> None:
    known = KnownServers("ME")
    known.heard("A", 0, name="a")
    known.heard("B", SILENCE_MAX_NS)
    known.heard("C", SILENCE_MAX_NS, name="c")
    known.gone("C")
    assert known.names() == {"A": "a", "B": "B"}
    known.sweep(SILENCE_MAX_NS + SWEEP_NS)
    assert known.names() == {"B": "B"}


def test_nobody_can_make_up_more_servers_than_there_may_be() -> None:
    known = KnownServers("ME")
    for number in range(SERVERS_MAX + 5):
        known.heard(f"N{number}", 1)
    assert len(known.ids()) == SERVERS_MAX


@pytest.mark.parametrize(
    ("subject", "body", "found", "name"),
    [
        (b"$SYS.SERVER.A.STATSZ", b'{"server":{"id":"A"},"statsz":{}}', "A", ""),
        (b"$SYS.SERVER.A.SHUTDOWN", b'{"name":"a","id":"A"}', "A", "a"),
        (b"$SYS.SERVER.A.STATSZ", b'{"server":{"id":"B"}}', "", ""),
        (b"$SYS.SERVER.A.STATSZ", b"[]", "", ""),
        (b"$SYS.SERVER.A.STATSZ", b'{"server":7}', "", ""),
        (b"$SYS.SERVER.A.STATSZ", b"{", "", ""),
        (b"$SYS.SERVER.A.STATSZ", b"[" * 100_000, "", ""),
        (b"$SYS.SERVER.A.STATSZ", b"\xff\xfe", "", ""),
        (b"A", b"{}", "", ""),
        (b"$SYS.SERVER.\xff.STATSZ", b"{}", "", ""),
    ],
)
def test_a_message_is_about_the_server_that_both_subject_and_body_name(
    subject: bytes, body: bytes, found: str, name: str
) -> None:
    assert server_of(subject, body) == (found, name, "")
