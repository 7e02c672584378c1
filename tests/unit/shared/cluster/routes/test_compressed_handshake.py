"""Compression negotiation between two handshake state machines. No data is actually compressed."""

from __future__ import annotations

import json

import pytest

from natsfleet.shared.cluster.links.handshake import Credentials, StartCompression
from natsfleet.shared.cluster.routes.handshake import Established, Failed, InboundHandshake, OutboundHandshake
from natsfleet.shared.cluster.routes.mesh import Mesh
from tests.unit.shared.cluster.routes.factories import local_server

NO_CREDENTIALS = Credentials()
MODE_CASES = [
    ("accept", "s2_fast", "s2_fast", "s2_fast"),
    ("s2_best", "accept", "s2_best", "s2_best"),
    ("s2_auto", "s2_better", "s2_auto", "s2_better"),
    ("accept", "s2_auto", "s2_fast", "s2_auto"),
]


def take(handshake: OutboundHandshake | InboundHandshake) -> bytes:
    output, handshake.output = handshake.output, b""
    return output


def info_mode(line: bytes) -> str:
    assert line.startswith(b"INFO ") and line.endswith(b"\r\n"), line
    mode = json.loads(line[5:])["compression"]
    assert isinstance(mode, str)
    return mode


def handshake_pair(dialling: str, accepting: str) -> tuple[OutboundHandshake, InboundHandshake]:
    return (
        OutboundHandshake(Mesh(local_server("A", compression=dialling)), credentials=NO_CREDENTIALS, gossip_mode=0),
        InboundHandshake(Mesh(local_server("B", compression=accepting)), expected=NO_CREDENTIALS),
    )


@pytest.mark.parametrize(("dialling", "accepting", "dialler", "acceptor"), MODE_CASES)
def test_both_sides_switch_at_same_byte(dialling: str, accepting: str, dialler: str, acceptor: str) -> None:
    one, other = handshake_pair(dialling, accepting)
    first_info = take(other)
    assert info_mode(first_info) == accepting
    assert one.receive(first_info) is None
    connect, _, info = take(one).partition(b"\r\n")
    assert connect.startswith(b"CONNECT ") and info_mode(info) == dialler
    switched = other.receive(connect + b"\r\n" + info)
    assert isinstance(switched, StartCompression) and (switched.mode, switched.received) == (acceptor, b"")
    assert take(other) == b"" and info_mode(switched.info_line) == acceptor
    assert one.receive(switched.info_line) == StartCompression(mode=dialler, received=switched.info_line)
    assert one.receive(switched.info_line) is None
    registration, _, ping = take(one).partition(b"\r\n")
    assert info_mode(registration + b"\r\n") == dialler and ping == b"PING\r\n"
    joined = other.receive(registration + b"\r\n" + ping)
    assert isinstance(joined, Established) and joined.info.server_id == "A" and joined.rest == b"PING\r\n"
    outcome = one.receive(b"PONG\r\n")
    assert isinstance(outcome, Established) and outcome.info.server_id == "B"


def test_rejected_login_is_read_uncompressed() -> None:
    one, other = handshake_pair("s2_fast", "s2_fast")
    assert one.receive(take(other)) is None and one.receive(b"-") is None
    failed = one.receive(b"ERR 'Authorization Violation'\r\n")
    assert isinstance(failed, Failed) and failed.text == "Route Error 'Authorization Violation'"


def test_early_compressed_input_is_preserved() -> None:
    _, other = handshake_pair("off", "s2_fast")
    take(other)
    switch = other.receive(b'CONNECT {"cluster":"C"}\r\nINFO {"server_id":"A","compression":"accept"}\r\n\xff\x06\x00')
    assert isinstance(switch, StartCompression) and switch.received == b"\xff\x06\x00"


def test_accept_on_both_sides_stays_uncompressed() -> None:
    one, other = handshake_pair("accept", "accept")
    assert one.receive(take(other)) is None
    connect, _, rest = take(one).partition(b"\r\n")
    info, _, ping = rest.partition(b"\r\n")
    assert info_mode(info + b"\r\n") == "off" and ping == b"PING\r\n"
    assert isinstance(other.receive(connect + b"\r\n" + info + b"\r\n"), Established)


def test_legacy_peer_gets_not_supported() -> None:
    one, _ = handshake_pair("s2_fast", "off")
    assert one.receive(b'INFO {"server_id":"OLD","cluster":"C"}\r\n') is None
    assert info_mode(take(one).split(b"\r\n")[1] + b"\r\n") == "not supported"


@pytest.mark.parametrize("side", [0, 1])
def test_unknown_mode_is_rejected(side: int) -> None:
    handshake = handshake_pair("accept", "accept")[side]
    handshake.receive(b'CONNECT {"cluster":"C"}\r\n' if side else b"")
    failed = handshake.receive(b'INFO {"server_id":"X","cluster":"C","compression":"zstd"}\r\n')
    assert isinstance(failed, Failed)
    assert failed.rejection.text == 'unsupported route compression mode "zstd"'


def test_peer_error_is_reported_after_switch() -> None:
    one, other = handshake_pair("s2_fast", "s2_fast")
    one.receive(take(other))
    failed = one.receive(b"-ERR 'go away'\r\n")
    assert isinstance(failed, Failed) and failed.text == "Route Error 'go away'"
