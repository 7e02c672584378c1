"""`ocsp`: the staples that a server sends with its certificates, and what it demands of routes and gateways."""

from __future__ import annotations

import signal
import ssl
from functools import partial
from pathlib import Path

import pytest
import trio
from cryptography.hazmat.primitives import hashes
from cryptography.x509 import ocsp

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.net.tls import build_tls_client, tls_handshake
from tests.kit.eventually import eventually
from tests.kit.ocsp_responder import MUST_STAPLE, Answer, OcspResponder
from tests.kit.pki import LOOPBACK, issue
from tests.kit.raw_client import open_connection
from tests.kit.servers import Server, ServerKind, expect_start_failure, running_server
from tests.kit.tls_links import assert_linked, is_admitted, linked_pair

FIRST = "handshake_first: true"
ALWAYS = "ocsp { mode: always }"


async def read_staple(server: Server, *, port: int | None = None) -> ocsp.OCSPResponse | None:
    """Use the engine's TLS client, because `ssl` cannot ask for a staple."""
    session = build_tls_client(TlsOptions(insecure=True)).dial("localhost")
    async with await open_connection(server, port=port) as stream:
        await tls_handshake(stream.socket, session)
    return ocsp.load_der_ocsp_response(session.server_staple) if session.server_staple else None


async def stapled_status(server: Server, *, port: int | None = None) -> str:
    staple = await read_staple(server, port=port)
    return "" if staple is None else staple.certificate_status.name.lower()


@pytest.mark.parametrize(
    ("option", "must_staple", "status", "stapled"),
    [
        ("", True, "good", "good"),
        ("ocsp: true", False, "good", ""),
        ("ocsp: true", True, "revoked", "revoked"),
        ("ocsp: false", True, "good", ""),
        ("ocsp { mode: must }", False, "revoked", ""),
        (ALWAYS, False, "good", "good"),
    ],
)
async def test_modes(
    server_kind: ServerKind,
    option: str,
    must_staple: bool,
    status: str,
    stapled: str,
    responder: OcspResponder,
    tmp_path: Path,
) -> None:
    own = responder.issue("server", *[MUST_STAPLE] * must_staple, answer=Answer(status=status))
    websocket = f'websocket {{ listen: "127.0.0.1:-1"\n{own.tls_block(tmp_path)} }}'
    async with running_server(server_kind, config=f"{own.tls_block(tmp_path, FIRST)}\n{websocket}\n{option}") as server:
        assert await stapled_status(server) == await stapled_status(server, port=server.websocket_port) == stapled


@pytest.mark.parametrize(
    ("mode", "answer", "text"),
    [
        ("always", Answer(status="revoked"), "found existing OCSP status for certificate at"),
        ("must", Answer(status="unknown"), "found existing OCSP status for certificate at"),
        ("auto", Answer(status="down"), "bad OCSP status update for certificate at"),
        ("auto", Answer(valid_s=(-900, -600)), "bad OCSP status update for certificate at"),
    ],
    ids=["revoked", "unknown", "down", "expired"],
)
def test_start_fails_without_a_usable_response(
    server_kind: ServerKind, mode: str, answer: Answer, text: str, responder: OcspResponder, tmp_path: Path
) -> None:
    tls = responder.issue("server", MUST_STAPLE, answer=answer).tls_block(tmp_path)
    code, output = expect_start_failure(server_kind, config=f"{tls}\nocsp {{ mode: {mode} }}")
    assert code != 0 and text in output


async def test_configured_url_and_fallback_to_get(responder: OcspResponder, tmp_path: Path) -> None:
    own = issue("server", LOOPBACK, issuer=responder.root)
    responder.set(own, Answer())
    responder.refuses_post = True
    config = f'{own.tls_block(tmp_path, FIRST)}\nocsp {{ mode: always, url: "{responder.url}/" }}'
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        assert await stapled_status(server) == "good"


async def test_stored_response_allows_a_start_without_the_responder(
    server_kind: ServerKind, responder: OcspResponder, tmp_path: Path
) -> None:
    own = responder.issue("server")
    config = f'{own.tls_block(tmp_path, FIRST)}\n{ALWAYS}\nstore_dir: "{tmp_path}"'
    for _ in range(2):
        async with running_server(server_kind, config=config) as server:
            assert await stapled_status(server) == "good"
        responder.set(own, Answer(status="down"))
    assert (tmp_path / "ocsp" / own.certificate.fingerprint(hashes.SHA256()).hex()).is_file()
    assert responder.requests(own) == 1


@pytest.mark.parametrize("mode", ["auto", "must"])
async def test_revocation_is_noticed_by_the_refresh(
    server_kind: ServerKind, mode: str, responder: OcspResponder, tmp_path: Path
) -> None:
    own = responder.issue("server", MUST_STAPLE, answer=Answer(valid_s=(-5, 5)))
    config = f"{own.tls_block(tmp_path, FIRST)}\nocsp {{ mode: {mode} }}"
    async with running_server(server_kind, config=config) as server:
        responder.set(own, Answer(status="revoked"))
        await eventually(lambda: "': revoked" in server.log_text(), within_s=30)
        if mode == "must":
            await trio.to_thread.run_sync(server.wait_exit)
        else:
            assert await stapled_status(server) == "revoked"


async def test_handshakes_fail_while_the_staple_is_expired(responder: OcspResponder, tmp_path: Path) -> None:
    own = responder.issue("server", answer=Answer(valid_s=(-5, 4)))
    context = own.context(tmp_path)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with running_server(ServerKind.NATSFLEET, config=f"{own.tls_block(tmp_path)}\n{ALWAYS}") as server:

        async def is_refused() -> bool:
            return not await is_admitted(server, context)

        responder.set(own, Answer(status="down"))
        await eventually(is_refused, within_s=30)
        await eventually(lambda: "TLS handshake error: bad OCSP status update" in server.log_text())
        responder.set(own, Answer())
        await eventually(partial(is_admitted, server, context))


async def test_reload_staples_a_new_certificate(
    server_kind: ServerKind, responder: OcspResponder, tmp_path: Path
) -> None:
    async with running_server(server_kind, config=responder.issue("plain").tls_block(tmp_path, FIRST)) as server:
        assert await stapled_status(server) == ""
        for name in ("first", "second"):
            own = responder.issue(name)

            async def is_stapled(serial: int = own.certificate.serial_number) -> bool:
                staple = await read_staple(server)
                return staple is not None and staple.serial_number == serial

            server.write_config(f"{own.tls_block(tmp_path, FIRST)}\n{ALWAYS}")
            server.signal(signal.SIGHUP)
            await eventually(is_stapled)
        await eventually(lambda: "Reloaded: OCSP" in server.log_text())


@pytest.mark.parametrize("link", ["route", "gateway"])
@pytest.mark.parametrize("problem", ["", "revoked listener", "revoked dialer", "no staple"])
async def test_servers_check_each_other(
    server_kind: ServerKind, link: str, problem: str, responder: OcspResponder, tmp_path: Path
) -> None:
    listener, dialer = (
        responder.issue(side, MUST_STAPLE, answer=Answer(status="revoked" if side in problem else "good"))
        for side in ("listener", "dialer")
    )
    async with linked_pair(
        (server_kind, server_kind),
        link,
        listening=listener.tls_block(tmp_path),
        dialing=dialer.tls_block(tmp_path),
        listening_top="ocsp: false" if problem == "no staple" else "",
    ) as servers:
        if not problem:
            await assert_linked(*servers)
            return
        checking = servers[problem != "revoked dialer"]
        text = "peer missing OCSP Staple" if problem == "no staple" else ": revoked"
        await eventually(lambda: any("handshake error" in line and text in line for line in log_lines(checking)))


def log_lines(server: Server) -> list[str]:
    return server.log_text().splitlines()


@pytest.mark.parametrize("revoked", ["client", "server"])
@pytest.mark.parametrize("link", ["route", "gateway"])
async def test_ocsp_peer_applies_between_servers(
    link: str, revoked: str, responder: OcspResponder, tmp_path: Path
) -> None:
    listening, dialing = (
        responder.issue(side, answer=Answer(status="revoked" if side == revoked else "good")).tls_block(
            tmp_path, "ocsp_peer { verify: true, ca_timeout: 9 }"
        )
        for side in ("server", "client")
    )
    kinds, top = (ServerKind.NATSFLEET, ServerKind.NATSFLEET), "ocsp_cache: false"
    async with linked_pair(
        kinds, link, listening=listening, dialing=dialing, listening_top=top, dialing_top=top
    ) as servers:
        await eventually(lambda: f"{revoked} not OCSP valid" in servers[revoked == "server"].log_text())


async def test_route_from_nats_server(responder: OcspResponder, tmp_path: Path) -> None:
    listening, dialing = (responder.issue(name, MUST_STAPLE).tls_block(tmp_path) for name in ("ours", "theirs"))
    kinds = (ServerKind.NATSFLEET, ServerKind.NATS_SERVER)
    async with linked_pair(kinds, "route", listening=listening, dialing=dialing) as servers:
        await assert_linked(*servers)


def test_own_response_needs_the_right_certificate_signer_and_time(responder: OcspResponder, tmp_path: Path) -> None:
    for answer, reason in (
        (Answer(about=issue("other", issuer=responder.root)), "about another certificate"),
        (Answer(signer=issue("signer", issuer=responder.root)), "lacks the extended key usage"),
        (Answer(valid_s=(200, 900)), "this server's time is"),
    ):
        tls = responder.issue("server", answer=answer).tls_block(tmp_path)
        assert reason in expect_start_failure(ServerKind.NATSFLEET, config=f"{tls}\n{ALWAYS}")[1]


async def test_allowed_clockskew_covers_own_staples_and_those_of_peers(
    responder: OcspResponder, tmp_path: Path
) -> None:
    early, top = Answer(valid_s=(200, 900)), 'ocsp { mode: always, allowed_clockskew: "4m" }'
    listening, dialing = (responder.issue(name, answer=early).tls_block(tmp_path) for name in ("one", "two"))
    kinds = (ServerKind.NATSFLEET, ServerKind.NATSFLEET)
    async with linked_pair(
        kinds, "route", listening=listening, dialing=dialing, listening_top=top, dialing_top=top
    ) as servers:
        await assert_linked(*servers)
