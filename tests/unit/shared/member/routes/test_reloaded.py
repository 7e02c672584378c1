"""What a reload of the cluster block asks of connections."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.compression import CompressionOptions
from services.shared.member.compression import needs_another_handshake
from services.shared.member.routes.actions import Drop
from services.shared.member.routes.peer import Peer
from services.shared.member.routes.reloaded import renewal
from services.shared.member.routes.retrying import retry_after_s
from services.shared.member.routes.route_info import parse_connect
from services.shared.wire.close_reasons import CloseReason
from tests.unit.shared.member.routes.members import peer

ONE, TWO = "nats://a:1", "nats://b:1"
OLD = ClusterOptions(routes=(ONE, ONE, TWO), user="r", password="s", compression=CompressionOptions(mode="accept"))


def came(cid: int) -> Peer:
    """A server that dialled us."""
    return replace(peer("B", cid=cid), connect=parse_connect(b'{"user":"r","pass":"s"}'), compression="not supported")


def dialled(cid: int, url: str, *, compression: str = "not supported") -> Peer:
    """A server that we dialled."""
    return replace(peer("C", cid=cid, solicited=True, explicit=True), url=url, compression=compression)


def test_nothing_is_done_where_nothing_changed() -> None:
    found = renewal(old=OLD, new=replace(OLD, ping_max=4), peers=[came(1), dialled(2, ONE)])
    assert (found.drops, found.recheck, found.gone, found.new) == ((), (), (), ())


def test_who_was_dialled_for_a_route_that_is_gone_has_to_go() -> None:
    found = renewal(
        old=OLD, new=replace(OLD, routes=(TWO, "nats://c:1")), peers=[dialled(1, ONE), dialled(2, TWO), came(3)]
    )
    assert found.drops == (Drop(cid=1, reason=CloseReason.ROUTE_REMOVED),)
    assert (found.gone, found.new) == ((ONE,), ("nats://c:1",))


def test_only_who_came_is_asked_for_the_password_again() -> None:
    found = renewal(old=OLD, new=replace(OLD, password="other"), peers=[came(1), dialled(2, ONE)])
    assert [one.cid for one in found.recheck] == [1]


def test_connections_are_made_anew_for_another_compression() -> None:
    peers = [dialled(cid, ONE, compression=mode) for cid, mode in enumerate(("off", "s2_fast", "not supported"))]
    fast = replace(OLD, compression=CompressionOptions(mode="s2_fast"))
    assert [drop.cid for drop in renewal(old=OLD, new=fast, peers=peers).drops] == [0]
    off = replace(OLD, compression=CompressionOptions(mode="off"))
    assert [drop.cid for drop in renewal(old=fast, new=off, peers=peers).drops] == [1]


@pytest.mark.parametrize(
    ("present", "wanted", "anew"),
    [
        ("s2_fast", "s2_best", False),
        ("s2_fast", "s2_auto", False),
        ("s2_fast", "accept", True),
        ("s2_fast", "off", True),
        ("off", "accept", True),
        ("off", "s2_fast", True),
        ("off", "off", False),
        ("not supported", "s2_fast", False),
    ],
)
def test_modes_that_have_to_be_agreed_on_again(present: str, wanted: str, anew: bool) -> None:
    assert needs_another_handshake(present, wanted) == anew


def test_pauses_are_a_second_or_grow_to_half_a_minute() -> None:
    assert [retry_after_s(attempts, backoff=False) for attempts in (0, 1, 9)] == [1, 1, 1]
    assert [retry_after_s(attempts, backoff=True) for attempts in (0, 1, 2, 3, 4, 5, 6, 900)] == [
        1,
        1,
        2,
        4,
        8,
        16,
        30,
        30,
    ]
