"""The gateway handshake state machines."""

from __future__ import annotations

import json

import pytest

from natsfleet.shared.cluster.gateways.handshake import Established, InboundHandshake, OutboundHandshake
from natsfleet.shared.cluster.gateways.protocol import LocalGateway
from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
from natsfleet.shared.cluster.links.handshake import CheckPassword, Credentials
from natsfleet.shared.cluster.routes.handshake import Failed
from natsfleet.shared.cluster.routes.protocol import LINE_BYTES_MAX
from natsfleet.shared.wire.close_reasons import CloseReason

CLUSTERS = RemoteClusters(
    LocalGateway(
        server_id="AID",
        server_name="A1",
        version="2.15.1",
        go="",
        host="127.0.0.1",
        port=7222,
        headers=True,
        max_payload_bytes=1024,
        name="GA",
        auth_required=True,
    ),
    configured={"GB": ("nats://h:1",)},
    reject_unknown=False,
)
CREDENTIALS = Credentials(user="g", password="s3cret")
PEER_INFO = b'INFO {"server_id":"BID","server_name":"B1","gateway":"GB","gateway_iom":true,"headers":true}\r\n'


def outbound() -> OutboundHandshake:
    return OutboundHandshake(CLUSTERS, name="GB", credentials=CREDENTIALS)


def inbound() -> InboundHandshake:
    return InboundHandshake(CLUSTERS, expected=CREDENTIALS)


def lines(output: bytes) -> list[tuple[bytes, dict[str, object]]]:
    split = [line.partition(b" ") for line in output.split(b"\r\n") if line]
    return [(verb, json.loads(rest) if rest else {}) for verb, _, rest in split]


def test_outbound_waits_for_info() -> None:
    handshake = outbound()
    assert handshake.output == b"" and handshake.receive(PEER_INFO[:20]) is None and handshake.output == b""
    assert handshake.receive(PEER_INFO[20:]) is None
    (connect, connect_fields), (info, info_fields), (ping, _) = lines(handshake.output)
    assert (connect, info, ping) == (b"CONNECT", b"INFO", b"PING")
    assert (connect_fields["gateway"], connect_fields["user"], connect_fields["pass"]) == ("GA", "g", "s3cret")
    assert (info_fields["gateway_iom"], info_fields["gateway_nrp"], info_fields["gateway_url"]) == (
        True,
        True,
        "127.0.0.1:7222",
    )


@pytest.mark.parametrize(
    "first", [b"RS+ X a q 1\r\n", b"PONG\r\n", b"PING\r\n", b'INFO {"gateway_cmd":2}\r\n', b"A- X\r\n"]
)
def test_outbound_completes_on_first_reply(first: bytes) -> None:
    handshake = outbound()
    outcome = handshake.receive(PEER_INFO + first + b"rest")
    assert isinstance(outcome, Established)
    assert (outcome.name, outcome.info.interest_only, outcome.rest) == ("GB", True, first + b"rest")


@pytest.mark.parametrize(
    ("received", "reason"),
    [
        (b"CONNECT {}\r\n", CloseReason.PROTOCOL_VIOLATION),
        (b"INFO x\r\n", CloseReason.PROTOCOL_VIOLATION),
        (b'INFO {"gateway":5}\r\n', CloseReason.PROTOCOL_VIOLATION),
        (b'INFO {"gateway":"GB","gateway_cmd_payload":"*"}\r\n', CloseReason.PROTOCOL_VIOLATION),
        (b'INFO {"server_id":"BID"}\r\n', CloseReason.INCORRECT_PORT),
        (PEER_INFO + b"-ERR 'Authorization Violation'\r\n", CloseReason.PARSE_ERROR),
        (PEER_INFO + b"RMSG X a 1\r\n", CloseReason.PROTOCOL_VIOLATION),
        (b"x" * (LINE_BYTES_MAX + 1), CloseReason.MAXIMUM_CONTROL_LINE_EXCEEDED),
    ],
)
def test_outbound_rejects_invalid_peer(received: bytes, reason: CloseReason) -> None:
    outcome = outbound().receive(received)
    assert isinstance(outcome, Failed) and outcome.rejection.reason == reason


def test_inbound_preserves_trailing_input() -> None:
    handshake = inbound()
    [(_, info)] = lines(handshake.output)
    assert (info["gateway"], info["auth_required"]) == ("GA", True)
    connect = b'CONNECT {"gateway":"GB","user":"g","pass":"s3cret"}\r\n'
    assert handshake.receive(connect + b"PING\r\n") is None and handshake.output.endswith(b"PONG\r\n")
    outcome = handshake.receive(PEER_INFO + b"RMSG X a 1\r\n")
    assert isinstance(outcome, Established) and (outcome.name, outcome.rest) == ("GB", b"RMSG X a 1\r\n")


@pytest.mark.parametrize(
    ("received", "reason", "text"),
    [
        (b"PING\r\n", CloseReason.AUTHENTICATION_FAILURE, "Authorization Violation"),
        (b"CONNECT x\r\n", CloseReason.PROTOCOL_VIOLATION, ""),
        (b'CONNECT {"lang":"go"}\r\n', CloseReason.INCORRECT_PORT, "attempted to connect to gateway port"),
        (b'CONNECT {"gateway":"GB"}\r\n', CloseReason.AUTHENTICATION_FAILURE, "Authorization Violation"),
        (
            b'CONNECT {"gateway":"GB","user":"g","pass":"S3cret"}\r\n',
            CloseReason.AUTHENTICATION_FAILURE,
            "Authorization Violation",
        ),
        (
            b'CONNECT {"gateway":"GB","user":"g","pass":"s3cret"}\r\nRMSG X a 1\r\n',
            CloseReason.PROTOCOL_VIOLATION,
            "",
        ),
        (
            b'CONNECT {"gateway":"GB","user":"g","pass":"s3cret"}\r\nINFO {"server_name":"A1"}\r\n',
            CloseReason.DUPLICATE_SERVER_NAME,
            "",
        ),
    ],
)
def test_inbound_rejects_invalid_peer(received: bytes, reason: CloseReason, text: str) -> None:
    outcome = inbound().receive(received)
    assert isinstance(outcome, Failed)
    assert (outcome.rejection.reason, outcome.rejection.text) == (reason, text)
    assert "S3cret" not in outcome.text


CONNECT = b'CONNECT {"gateway":"GB","user":"g","pass":"s3cret"}\r\n'


def test_handshake_resumes_after_bcrypt_check() -> None:
    hashed = Credentials(user="g", password="$2a$04$" + "x" * 53)
    handshake = InboundHandshake(CLUSTERS, expected=hashed)
    step = handshake.receive(CONNECT + PEER_INFO + b"rest")
    assert step == CheckPassword(hash=hashed.password, password="s3cret")
    outcome = handshake.on_password_checked(True)
    assert isinstance(outcome, Established) and (outcome.name, outcome.rest) == ("GB", b"rest")


def test_bcrypt_mismatch_is_rejected() -> None:
    handshake = InboundHandshake(CLUSTERS, expected=Credentials(user="g", password="$2a$04$" + "x" * 53))
    assert isinstance(handshake.receive(CONNECT), CheckPassword)
    outcome = handshake.on_password_checked(False)
    assert isinstance(outcome, Failed) and outcome.rejection.reason == CloseReason.AUTHENTICATION_FAILURE
    # A wrong username is rejected without a bcrypt check.
    other = InboundHandshake(CLUSTERS, expected=Credentials(user="h", password="$2a$04$" + "x" * 53))
    assert isinstance(other.receive(CONNECT), Failed)


def test_peer_error_gets_no_reply() -> None:
    outcome = inbound().receive(b"-ERR 'wanted another'\r\n")
    assert isinstance(outcome, Failed) and outcome.rejection.text == ""
    assert outcome.text == "Gateway Error 'wanted another'"


def test_repr_omits_password() -> None:
    assert "s3cret" not in repr(CREDENTIALS)
