"""The handshake state machine for solicited leafnode connections."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.router.leafnodes.outbound_handshake import (
    SAME_CLUSTER,
    STALE,
    WRONG_PORT,
    LeafEstablished,
    LeafFailed,
    LeafStep,
    OutboundHandshake,
)
from natsfleet.router.leafnodes.protocol import HubInfo
from natsfleet.shared.cluster.links.handshake import StartCompression, StartTls

HUB = {"server_id": "NHUB", "client_id": 7, "nonce": "n", "info_on_connect": True, "leafnode_urls": ["h:1"]}
BOUND = HUB | {"connect_info": True, "remote_account": "A"}


def info(fields: dict[str, Any]) -> bytes:
    return b"INFO " + json.dumps(fields).encode() + b" \r\n"


def connect(hub: HubInfo, compression: str) -> bytes:
    return f"CONNECT {hub.nonce} {compression}\r\n".encode()


def handshake(*, tls: bool | None = False, compression: str = "s2_auto") -> OutboundHandshake:
    return OutboundHandshake(cluster="K", connect=connect, tls=tls, compression=compression, cid=3)


def output(leaf: OutboundHandshake) -> bytes:
    sent, leaf.output = leaf.output, b""
    return sent


CONNECT = b"CONNECT n not supported\r\n"


def assert_fails(leaf: OutboundHandshake, data: bytes) -> LeafFailed:
    outcome = leaf.receive(data)
    assert isinstance(outcome, LeafFailed)
    return outcome


def test_successful_handshake() -> None:
    leaf = handshake()
    assert leaf.receive(info(HUB)) is None
    assert leaf.output == CONNECT
    outcome = leaf.receive(info(BOUND) + b"LS+ a\r\n")
    assert isinstance(outcome, LeafEstablished)
    assert (outcome.info.remote_account, outcome.rest) == ("A", b"LS+ a\r\n")


def test_byte_by_byte_input() -> None:
    data = info(HUB) + b"PING\r\n" + info(BOUND)
    leaf = handshake()
    outcomes = [leaf.receive(data[index : index + 1]) for index in range(len(data))]
    assert isinstance(outcomes[-1], LeafEstablished) and set(outcomes[:-1]) == {None}
    assert leaf.output == CONNECT + b"PONG\r\n"


def test_hub_without_info_on_connect_completes_immediately() -> None:
    outcome = handshake().receive(info(HUB | {"info_on_connect": False}))
    assert isinstance(outcome, LeafEstablished)


def test_info_without_connect_info_is_ignored() -> None:
    leaf = handshake()
    assert leaf.receive(info(HUB) + info(HUB)) is None


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"client_id": 0}, WRONG_PORT),
        ({"leafnode_urls": [], "info_on_connect": False}, WRONG_PORT),
        ({"cluster": "K"}, SAME_CLUSTER),
        ({"compression": "s3"}, 'unsupported leafnode compression mode "s3"'),
        ({"server_id": 5}, "INFO: expected a string for 'server_id'"),
    ],
)
def test_invalid_hub_info_is_rejected(fields: dict[str, Any], text: str) -> None:
    assert assert_fails(handshake(), info(HUB | fields)).text == text


def test_hub_error_is_marked_from_peer() -> None:
    outcome = assert_fails(handshake(), b"-ERR 'Authorization Violation'\r\n")
    assert outcome == LeafFailed(text="'Authorization Violation'", from_peer=True)


def test_unexpected_and_oversized_lines_are_rejected() -> None:
    assert assert_fails(handshake(), b"MSG a\r\n").text == "expected INFO, got b'MSG'"
    assert assert_fails(handshake(), b"x" * 70_000).err


def test_timeout_sends_error_only_after_info() -> None:
    leaf = handshake()
    assert leaf.on_timeout().err == ""
    leaf.receive(info(HUB))
    assert leaf.on_timeout() == LeafFailed(text=STALE, err=STALE)


def test_signing_failure_aborts_handshake() -> None:
    def broken(hub: HubInfo, compression: str) -> bytes:
        raise ValueError("no seed")

    leaf = OutboundHandshake(cluster="K", connect=broken, tls=None, compression="off", cid=3)
    assert assert_fails(leaf, info(HUB)).text == "no seed"


SECURE = StartTls(received=b"")


@pytest.mark.parametrize(
    ("tls", "required", "step"),
    [(None, True, None), (False, False, None), (False, True, SECURE), (True, False, SECURE), (True, True, SECURE)],
)
def test_tls_starts_after_info_if_either_side_requires_it(
    tls: bool | None, required: bool, step: LeafStep | None
) -> None:
    leaf = handshake(tls=tls)
    assert leaf.receive(info(HUB | {"tls_required": required})) == step
    if step is not None:
        assert output(leaf) == b"" and leaf.on_tls_established() is None
    assert output(leaf) == CONNECT


def test_bytes_after_info_go_to_next_layer() -> None:
    leaf = handshake(tls=True)
    assert leaf.receive(info(HUB) + b"\x16\x03") == StartTls(received=b"\x16\x03")
    leaf = handshake()
    step = leaf.receive(info(HUB | {"compression": "s2_fast"}) + b"\xff\x06")
    assert step == StartCompression(mode="s2_auto", received=b"\xff\x06")


@pytest.mark.parametrize(
    ("ours", "theirs", "mode"),
    [("s2_auto", "s2_best", "s2_auto"), ("accept", "s2_auto", "s2_fast"), ("s2_best", "accept", "s2_best")],
)
def test_compression_is_negotiated_before_connect(ours: str, theirs: str, mode: str) -> None:
    leaf = handshake(compression=ours)
    hub = HUB | {"compression": theirs}
    assert leaf.receive(info(hub)) == StartCompression(mode=mode, received=b"")
    sent = output(leaf)
    assert sent.startswith(b"INFO ") and json.loads(sent[5:]) == {"client_id": 3, "compression": mode}
    leaf.on_compression_started("s2_uncompressed")
    assert leaf.receive(info(hub)) is None
    assert output(leaf) == b"CONNECT n s2_uncompressed\r\n"
    outcome = leaf.receive(info(BOUND))
    assert isinstance(outcome, LeafEstablished) and outcome.compression == "s2_uncompressed"


@pytest.mark.parametrize(
    ("ours", "theirs", "reported_mode"),
    [
        ("off", "s2_auto", "off"),
        ("s2_auto", "off", "off"),
        ("accept", "accept", "off"),
        ("s2_auto", "", "not supported"),
        ("not supported", "s2_auto", "not supported"),
        ("off", "not supported", "off"),
        ("off", "", "not supported"),
        ("", "", "off"),
    ],
)
def test_connect_is_immediate_without_compression(ours: str, theirs: str, reported_mode: str) -> None:
    leaf = handshake(compression=ours)
    assert leaf.receive(info(HUB | ({"compression": theirs} if theirs else {}))) is None
    assert output(leaf) == f"CONNECT n {reported_mode}\r\n".encode()
