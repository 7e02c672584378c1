"""The route handshake state machines, against each other and against misbehaving peers."""

from __future__ import annotations

import json

import pytest

from natsfleet.shared.cluster.links.handshake import CheckPassword, Credentials
from natsfleet.shared.cluster.routes.handshake import Established, Failed, InboundHandshake, OutboundHandshake, Step
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.pool import FIRST_SLOT, PoolConfig, RouteKey
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.unit.shared.cluster.routes.factories import local_server

NO_CREDENTIALS = Credentials()


def outbound(mesh: Mesh, *, user: str = "", password: str = "") -> OutboundHandshake:
    return OutboundHandshake(mesh, credentials=Credentials(user=user, password=password), gossip_mode=0)


def inbound(mesh: Mesh, expected: Credentials = NO_CREDENTIALS) -> InboundHandshake:
    return InboundHandshake(mesh, expected=expected)


def take(handshake: OutboundHandshake | InboundHandshake) -> bytes:
    output, handshake.output = handshake.output, b""
    return output


def failure(outcome: Step) -> Failed:
    assert isinstance(outcome, Failed)
    return outcome


@pytest.mark.parametrize("step", [1, 7, 10_000])
def test_handshake_with_fragmented_input(step: int) -> None:
    one, other = outbound(Mesh(local_server("A"))), inbound(Mesh(local_server("B")))
    outcome: Step = None
    info_line = take(other)
    for at in range(0, len(info_line), step):
        assert one.receive(info_line[at : at + step]) is None
    sent = take(one)
    assert sent.startswith(b"CONNECT {") and sent.endswith(b"PING\r\n")
    for at in range(0, len(sent), step):
        outcome = other.receive(sent[at : at + step])
        if outcome is not None:
            break
    assert isinstance(outcome, Established) and outcome.info.server_id == "A" and outcome.headers
    result = one.receive(b"RS+ $G news\r\nPONG\r\n")
    assert isinstance(result, Established) and result.rest == b"RS+ $G news\r\nPONG\r\n"


def test_outbound_preserves_partial_line() -> None:
    one = outbound(Mesh(local_server("A")))
    one.receive(Mesh(local_server("B")).info_line())
    outcome = one.receive(b"RS+ $G a.rather.long.sub")
    assert isinstance(outcome, Established) and outcome.rest == b"RS+ $G a.rather.long.sub"


@pytest.mark.parametrize("line", [b"RS+ $G a\r\n", b"LS+ K $G a\r\n", b"LS- K $G a\r\n", b"LMSG K $G a 0 1\r\nx\r\n"])
def test_outbound_completes_on_route_traffic(line: bytes) -> None:
    one = outbound(Mesh(local_server("A")))
    one.receive(Mesh(local_server("B")).info_line())
    outcome = one.receive(line)
    assert isinstance(outcome, Established) and outcome.rest == line


def test_peer_error_fails_handshake() -> None:
    one = outbound(Mesh(local_server("A")))
    one.receive(Mesh(local_server("B")).info_line())
    assert one.receive(b"-ERR 'Authori") is None
    assert failure(one.receive(b"zation Violation'\r\n")).text == "Route Error 'Authorization Violation'"


def test_minimal_connect_and_info_are_accepted() -> None:
    outcome = inbound(Mesh(local_server("A"))).receive(
        b'CONNECT {"cluster":"C"}\r\nINFO {"server_id":"RID"}\r\nRS+ X s\r\n'
    )
    assert isinstance(outcome, Established)
    assert (outcome.info.server_id, outcome.headers, outcome.rest) == ("RID", False, b"RS+ X s\r\n")


@pytest.mark.parametrize(
    ("opening", "reason", "text"),
    [
        (b"PING\r\n", CloseReason.AUTHENTICATION_FAILURE, "Authorization Violation"),
        (b"INFO {}\r\n", CloseReason.AUTHENTICATION_FAILURE, "Authorization Violation"),
        (b"CONNECT x\r\n", CloseReason.PROTOCOL_VIOLATION, ""),
        (b"CONNECT []\r\n", CloseReason.PROTOCOL_VIOLATION, ""),
        (b'CONNECT {"lang":"go"}\r\n', CloseReason.INCORRECT_PORT, "attempted to connect to route port"),
        (
            b'CONNECT {"gateway":"G"}\r\n',
            CloseReason.WRONG_GATEWAY,
            'Rejecting connection from gateway "G" on the Route port',
        ),
        (
            b'CONNECT {"cluster":"D"}\r\n',
            CloseReason.CLUSTER_NAME_CONFLICT,
            'Rejecting connection, cluster name "D" does not match "C"',
        ),
        (
            b"CONNECT {}\r\n",
            CloseReason.CLUSTER_NAME_CONFLICT,
            'Rejecting connection, cluster name "" does not match "C"',
        ),
        (
            b'CONNECT {"cluster":"_"}\r\n',
            CloseReason.CLUSTER_NAME_CONFLICT,
            'Rejecting connection, cluster name "_" is reserved',
        ),
        (b'CONNECT {"cluster":"C"}\r\nRS+ a b\r\n', CloseReason.PROTOCOL_VIOLATION, ""),
        (b'CONNECT {"cluster":"C"}\r\nINFO {"server_id":5}\r\n', CloseReason.PROTOCOL_VIOLATION, ""),
        (b'CONNECT {"cluster":"C"}\r\nINFO {}\r\n', CloseReason.PROTOCOL_VIOLATION, ""),
        (b"x" * 70_000, CloseReason.MAXIMUM_CONTROL_LINE_EXCEEDED, "maximum control line exceeded"),
    ],
)
def test_invalid_opening_is_rejected(opening: bytes, reason: CloseReason, text: str) -> None:
    rejection = failure(inbound(Mesh(local_server("A"))).receive(opening)).rejection
    assert (rejection.reason, rejection.text) == (reason, text)


HASHED = Credentials(user="r", password="$2a$04$somewhat")


def test_bcrypt_check_is_delegated() -> None:
    for matches in (True, False):
        handshake = inbound(Mesh(local_server("A")), HASHED)
        check = handshake.receive(
            b'CONNECT {"cluster":"C","user":"r","pass":"s"}\r\nINFO {"server_id":"B","cluster":"C"}\r\nPING\r\n'
        )
        assert isinstance(check, CheckPassword) and (check.hash, check.password) == (HASHED.password, "s")
        assert "somewhat" not in repr(check)
        outcome = handshake.on_password_checked(matches)
        if matches:
            assert isinstance(outcome, Established) and outcome.rest == b"PING\r\n"
        else:
            assert isinstance(outcome, Failed) and outcome.rejection.text == "Authorization Violation"


def test_unknown_user_skips_bcrypt() -> None:
    for user, password in (("x", "s"), ("", "")):
        connect = json.dumps({"cluster": "C", "user": user, "pass": password})
        rejected = inbound(Mesh(local_server("A")), HASHED).receive(f"CONNECT {connect}\r\n".encode())
        assert isinstance(rejected, Failed) and rejected.rejection.text == "Authorization Violation"


@pytest.mark.parametrize("cert_authorized", [True, False])
def test_certificate_auth_replaces_password(cert_authorized: bool) -> None:
    expected = Credentials(user="r", password="s")
    handshake = InboundHandshake(Mesh(local_server("A")), expected=expected, cert_authorized=cert_authorized)
    connect = {"cluster": "C"} if cert_authorized else {"cluster": "C", "user": "r", "pass": "s"}
    outcome = handshake.receive(f"CONNECT {json.dumps(connect)}\r\n".encode())
    assert isinstance(outcome, Failed) != cert_authorized


def test_credentials_are_sent_and_checked() -> None:
    expected = Credentials(user="r", password="s")
    for password, joins in (("s", True), ("t", False)):
        one, other = (
            outbound(Mesh(local_server("A")), user="r", password=password),
            inbound(Mesh(local_server("B")), expected),
        )
        one.receive(take(other))
        outcome = other.receive(take(one))
        assert isinstance(outcome, Established) is joins


def test_dedicated_route_requires_pooling() -> None:
    pooling = PoolConfig(accounts=frozenset({"$SYS"}))
    fields = json.loads(Mesh(local_server("B")).info_line()[5:]) | {"route_account": "$SYS", "route_pool_size": 3}
    other = inbound(Mesh(local_server("A"), pooling))
    outcome = other.receive(b'CONNECT {"cluster":"C"}\r\nINFO ' + json.dumps(fields).encode() + b"\r\n")
    expected = 'Not possible to have a dedicated route for account "$SYS" between those servers'
    assert failure(outcome).rejection.text == expected


def test_outbound_side_selects_route_key() -> None:
    pooling = PoolConfig(size=3, pinned=("$SYS",), accounts=frozenset({"$SYS"}))
    ours, theirs = Mesh(local_server("A"), pooling), Mesh(local_server("B"), pooling)
    for key in (FIRST_SLOT, RouteKey(slot=2), RouteKey(account="$SYS")):
        one = OutboundHandshake(ours, credentials=Credentials(), gossip_mode=0, expected=("B", key))
        other = InboundHandshake(theirs, expected=Credentials())
        one.receive(take(other))
        outcome = other.receive(take(one))
        assert isinstance(outcome, Established) and outcome.key == key
        joined = one.receive(b"PONG\r\n")
        assert isinstance(joined, Established) and joined.key == key
        one.release()


def test_duplicate_dial_and_wrong_server_are_rejected() -> None:
    ours = Mesh(local_server("A"), PoolConfig(size=3))
    info_line = Mesh(local_server("B"), PoolConfig(size=3)).info_line()

    def dial(expected: tuple[str, RouteKey] | None) -> OutboundHandshake:
        return OutboundHandshake(ours, credentials=Credentials(), gossip_mode=0, expected=expected)

    first, again, other = dial(None), dial(None), dial(("D", FIRST_SLOT))
    assert first.receive(info_line) is None
    assert failure(again.receive(info_line)).rejection.duplicate_of == "B"
    again.release()
    assert failure(dial(("B", FIRST_SLOT)).receive(info_line)).rejection.duplicate_of == "B"
    first.release()
    assert dial(("B", FIRST_SLOT)).receive(info_line) is None
    assert failure(other.receive(info_line)).text.startswith("remote server ID changed to")
