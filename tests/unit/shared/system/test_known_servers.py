"""Tracking of remote servers."""

from __future__ import annotations

import pytest

from natsfleet.shared.system.known_servers import SERVER_TIMEOUT_NS, SERVERS_MAX, SWEEP_NS, KnownServers, parse_sender


def test_only_first_remote_heartbeat_is_new() -> None:
    known = KnownServers("ME")
    assert [known.on_heartbeat(name, 1) for name in ("A", "A", "ME", "B")] == [True, False, False, True]
    assert known.names().keys() == {"A", "B"}


def test_shutdown_removes_server() -> None:
    known = KnownServers("ME")
    known.on_heartbeat("A", 1)
    known.on_shutdown("A")
    known.on_shutdown("NEVER")
    assert known.names().keys() == frozenset() and known.on_heartbeat("A", 2)


def test_silent_server_times_out() -> None:
    known = KnownServers("ME")
    known.on_heartbeat("A", 0)
    known.on_heartbeat("B", SERVER_TIMEOUT_NS)
    known.sweep(SERVER_TIMEOUT_NS)
    assert known.names().keys() == {"A", "B"}
    known.sweep(SERVER_TIMEOUT_NS + SWEEP_NS - 1)
    assert known.names().keys() == {"A", "B"}, "the next sweep is not due yet"
    known.sweep(SERVER_TIMEOUT_NS + SWEEP_NS)
    assert known.names().keys() == {"B"}


def test_names_cover_only_live_servers() -> None:
    known = KnownServers("ME")
    known.on_heartbeat("A", 0, name="a")
    known.on_heartbeat("B", SERVER_TIMEOUT_NS)
    known.on_heartbeat("C", SERVER_TIMEOUT_NS, name="c")
    known.on_shutdown("C")
    assert known.names() == {"A": "a", "B": "B"}
    known.sweep(SERVER_TIMEOUT_NS + SWEEP_NS)
    assert known.names() == {"B": "B"}


def test_server_count_is_bounded() -> None:
    known = KnownServers("ME")
    for number in range(SERVERS_MAX + 5):
        known.on_heartbeat(f"N{number}", 1)
    assert len(known.names().keys()) == SERVERS_MAX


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
def test_sender_must_match_in_subject_and_body(subject: bytes, body: bytes, found: str, name: str) -> None:
    assert parse_sender(subject, body) == (found, name, "")
