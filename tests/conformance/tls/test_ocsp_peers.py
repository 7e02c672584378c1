"""`ocsp_peer` and `ocsp_cache`: the revocation status of clients and leafnodes."""

from __future__ import annotations

import json
import signal
from base64 import b64encode
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_config, mqtt_port
from tests.kit.ocsp_responder import Answer, OcspResponder
from tests.kit.pki import CA, LOOPBACK, Issued, issue
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, expect_start_failure, running_server
from tests.kit.system_client import SystemClient
from tests.kit.tls_links import assert_linked, is_admitted, linked_pair

OCSP_SIGNING = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.OCSP_SIGNING])
SYSTEM = "accounts { SYS { users: [{user: sys, password: sys}] } }\nsystem_account: SYS"


def configuration(responder: OcspResponder, directory: Path, peer: str = "", *, cache: str = "") -> str:
    own = issue("server", LOOPBACK, issuer=responder.root)
    tls = own.tls_block(directory, f"verify: true, ocsp_peer {{ verify: true, ca_timeout: 9\n{peer} }}")
    return f'{tls}\nocsp_cache {{ local_store: "{directory}/cache"\n{cache} }}'


async def admits(server: Server, client: Issued, directory: Path) -> bool:
    return await is_admitted(server, client.context(directory))


def clients(responder: OcspResponder) -> dict[str, Issued]:
    root = responder.root
    answers = {
        "good": Answer(),
        "revoked": Answer(status="revoked"),
        "unknown": Answer(status="unknown"),
        "down": Answer(status="down"),
        "garbage": Answer(status="garbage"),
        "expired": Answer(valid_s=(-900, -600)),
        "future": Answer(valid_s=(600, 900)),
        "no next update": Answer(valid_s=(-600, None)),
        "old without next update": Answer(valid_s=(-7200, None)),
        "delegate": Answer(signer=issue("delegate", OCSP_SIGNING, issuer=root)),
        "signer without the usage": Answer(signer=issue("signer", issuer=root)),
        "signer of another CA": Answer(signer=issue("delegate", OCSP_SIGNING, issuer=issue("OCSP root", CA))),
    }
    revoked = responder.issue("revoked middle", CA, answer=Answer(status="revoked"))
    return {name: responder.issue(name, answer=answer) for name, answer in answers.items()} | {
        "no responder": issue("no responder", issuer=root),
        "good intermediate": responder.issue("below good", issuer=responder.issue("middle", CA)),
        "revoked intermediate": responder.issue("below revoked", issuer=revoked),
    }


GOOD = {"good", "no next update", "delegate", "no responder", "good intermediate"}


@pytest.mark.parametrize(
    ("peer", "admitted"),
    [
        ("", GOOD),
        ("unknown_is_good: true, allowed_clockskew: 800", GOOD | {"unknown", "expired", "future"}),
        (
            "allow_when_ca_unreachable: true, cache_ttl_when_next_update_unset: 60",
            (GOOD | {"down"}) - {"no next update"},
        ),
        ("warn_only: true", None),
    ],
    ids=["default", "unknown and skew", "unreachable and TTL", "warn only"],
)
async def test_which_clients_are_admitted(
    server_kind: ServerKind, peer: str, admitted: set[str] | None, responder: OcspResponder, tmp_path: Path
) -> None:
    candidates = clients(responder)
    async with running_server(server_kind, config=configuration(responder, tmp_path, peer)) as server:
        for _ in ("from the responder", "from the cache"):
            seen = {name for name, client in candidates.items() if await admits(server, client, tmp_path)}
            assert seen == (admitted or set(candidates))
        assert responder.requests(candidates["good"]) == responder.requests(candidates["revoked"]) == 1


async def test_response_must_match_the_certificate_and_a_valid_signer(responder: OcspResponder, tmp_path: Path) -> None:
    answers = (
        Answer(about=issue("other", issuer=responder.root)),
        Answer(signer=issue("delegate", OCSP_SIGNING, issuer=responder.root, days=(-2, -1))),
    )
    async with running_server(ServerKind.NATSFLEET, config=configuration(responder, tmp_path)) as server:
        for answer in answers:
            assert not await admits(server, responder.issue("client", answer=answer), tmp_path)


async def test_connection_is_closed_once_its_certificate_is_revoked(responder: OcspResponder, tmp_path: Path) -> None:
    config = configuration(responder, tmp_path, "allowed_clockskew: 1")
    async with running_server(ServerKind.NATSFLEET, config=config) as server, AsyncExitStack() as stack:
        connections, certificates = {}, {}
        for status in ("good", "down", "revoked"):
            certificate = certificates[status] = responder.issue(status, answer=Answer(valid_s=(-5, 2)))
            raw = await stack.enter_async_context(raw_client(server, tls=certificate.context(tmp_path)))
            connections[status] = await raw.connect()
            responder.set(certificate, Answer(status=status))
        await eventually(lambda: "Closing the connections of [CN=revoked]" in server.log_text(), within_s=15)
        await connections["revoked"].expect_closed()
        for status in ("good", "down"):
            await eventually(lambda status=status: responder.requests(certificates[status]) > 1)
            await connections[status].ping_pong()


async def test_rejection_is_logged_and_published(
    server_kind: ServerKind, responder: OcspResponder, tmp_path: Path
) -> None:
    revoked = responder.issue("mallory", answer=Answer(status="revoked"))
    described = {
        "subject": "CN=mallory",
        "issuer": "CN=OCSP root",
        "fingerprint": b64encode(revoked.certificate.fingerprint(hashes.SHA256())).decode(),
        "raw": b64encode(revoked.certificate.public_bytes(Encoding.DER)).decode(),
    }
    config = f"{configuration(responder, tmp_path)}\n{SYSTEM}"
    async with (
        running_server(server_kind, config=config, monitoring=True) as server,
        raw_client(server, tls=responder.issue("watcher").context(tmp_path)) as raw,
    ):
        system = SystemClient(await raw.connect(user="sys", **{"pass": "sys"}))
        await system.subscribe(f"$SYS.SERVER.{system.server_id}.OCSP.>")
        for _ in range(2):
            assert not await admits(server, revoked, tmp_path)
        link = (await system.next_message("OCSP.PEER.LINK.INVALID")).json()
        assert link.keys() == {"type", "id", "timestamp", "link", "peer", "server", "reason"}
        assert link["type"] == "io.nats.server.advisory.v1.ocsp_peer_link_invalid"
        assert link["link"] == link["peer"] == described
        assert link["reason"] == "Invalid OCSP response status: revoked"
        reject = (await system.next_message("OCSP.PEER.CONN.REJECT")).json()
        assert reject["type"] == "io.nats.server.advisory.v1.ocsp_peer_reject"
        assert (reject["kind"], reject["peer"], reject["reason"]) == ("Client", described, "client not OCSP valid")
        assert reject["server"]["id"] == system.server_id
        await eventually(lambda: "TLS handshake error: client not OCSP valid" in server.log_text())
        assert "OCSP verify fail for [CN=mallory] with CA status [revoked]" in server.log_text()
        varz = (await get(server, "/varz")).json()
        assert varz["tls_ocsp_peer_verify"] is True
        assert varz["ocsp_peer_cache"] == {
            "cache_type": "local",
            "cache_hits": 1,
            "cache_misses": 2,
            "cached_responses": 2,
            "cached_revoked_responses": 1,
            "cached_good_responses": 1,
        }


async def test_slow_responder_delays_only_its_handshake(
    server_kind: ServerKind, responder: OcspResponder, tmp_path: Path
) -> None:
    slow, finished = responder.issue("slow", answer=Answer(status="slow")), []

    async def connect_slowly() -> None:
        finished.append(await admits(server, slow, tmp_path))

    async with running_server(server_kind, config=configuration(responder, tmp_path)) as server:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connect_slowly)
            await eventually(lambda: responder.requests(slow))
            assert await admits(server, responder.issue("quick"), tmp_path)
            assert not finished
            responder.release.set()
        assert finished == [True]


async def test_responder_timeout(server_kind: ServerKind, responder: OcspResponder, tmp_path: Path) -> None:
    config = configuration(responder, tmp_path).replace("ca_timeout: 9", "ca_timeout: 0.1")
    async with running_server(server_kind, config=config) as server:
        assert not await admits(server, responder.issue("slow", answer=Answer(status="slow")), tmp_path)


@pytest.mark.parametrize(
    "kinds",
    [(ServerKind.NATSFLEET, ServerKind.NATS_SERVER), (ServerKind.NATS_SERVER, ServerKind.NATSFLEET)],
    ids=["written by natsfleet", "written by nats-server"],
)
async def test_cache_file_survives_a_change_of_server(
    kinds: tuple[ServerKind, ServerKind], responder: OcspResponder, tmp_path: Path
) -> None:
    good, revoked = responder.issue("good"), responder.issue("revoked", answer=Answer(status="revoked"))
    for kind in kinds:
        async with running_server(kind, config=configuration(responder, tmp_path)) as server:
            assert await admits(server, good, tmp_path)
            assert not await admits(server, revoked, tmp_path)
    assert responder.requests(good) == responder.requests(revoked) == 1


async def test_routers_share_the_cache_file(responder: OcspResponder, tmp_path: Path) -> None:
    good = [responder.issue(f"good {number}") for number in range(12)]
    revoked = responder.issue("revoked", answer=Answer(status="revoked"))
    config = f"{configuration(responder, tmp_path)}\nfleet {{ routers: 2 }}"
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        for client in good:
            assert await admits(server, client, tmp_path)
            assert not await admits(server, revoked, tmp_path)
    assert len(json.loads((tmp_path / "cache" / "cache.json").read_text())) == len(good) + 1


async def test_damaged_cache_file_is_replaced(
    server_kind: ServerKind, responder: OcspResponder, tmp_path: Path
) -> None:
    path = tmp_path / "cache" / "cache.json"
    path.parent.mkdir()
    path.write_text("{")
    async with running_server(
        server_kind, config=configuration(responder, tmp_path, cache="save_interval: 1")
    ) as server:
        await eventually(lambda: "Unable to load OCSP peer cache" in server.log_text())
        assert await admits(server, responder.issue("alice"), tmp_path)
        await eventually(lambda: "CN=alice" in path.read_text())


@pytest.mark.parametrize("preserve", [False, True])
async def test_expired_revocation_while_the_responder_is_down(
    server_kind: ServerKind, preserve: bool, responder: OcspResponder, tmp_path: Path
) -> None:
    revoked = responder.issue("revoked", answer=Answer(status="revoked", valid_s=(-900, -600)))
    peer, cache = "allow_when_ca_unreachable: true", f"preserve_revoked: {str(preserve).lower()}"
    lenient = configuration(responder, tmp_path, f"{peer}, allowed_clockskew: 800", cache=cache)
    async with running_server(server_kind, config=lenient) as server:
        assert not await admits(server, revoked, tmp_path)
    responder.set(revoked, Answer(status="down"))
    async with running_server(server_kind, config=configuration(responder, tmp_path, peer, cache=cache)) as server:
        assert [await admits(server, revoked, tmp_path) for _ in range(2)] == [False, not preserve]


async def test_reload_turns_checks_on_and_off(
    server_kind: ServerKind, responder: OcspResponder, tmp_path: Path
) -> None:
    revoked = responder.issue("revoked", answer=Answer(status="revoked"))
    enabled = configuration(responder, tmp_path, cache="type: none")
    disabled = enabled.replace("ocsp_peer { verify: true", "ocsp_peer { verify: false")
    async with running_server(server_kind, config=disabled) as server:
        assert await admits(server, revoked, tmp_path)
        for config in (enabled, disabled):

            async def has_changed(expected: bool = config == disabled) -> bool:
                return await admits(server, revoked, tmp_path) == expected

            server.write_config(config)
            server.signal(signal.SIGHUP)
            await eventually(has_changed)
    assert not (tmp_path / "cache").exists()


async def test_block_of_options_turns_the_checks_on(responder: OcspResponder, tmp_path: Path) -> None:
    config = configuration(responder, tmp_path).replace("ocsp_peer { verify: true,", "ocsp_peer {")
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        assert await admits(server, responder.issue("good"), tmp_path)
        assert not await admits(server, responder.issue("revoked", answer=Answer(status="revoked")), tmp_path)


def test_peer_checks_need_verify(server_kind: ServerKind, tmp_path: Path) -> None:
    code, output = expect_start_failure(server_kind, config=issue("own", CA).tls_block(tmp_path, "ocsp_peer: true"))
    assert code != 0 and "OCSP peer verification for client connections requires TLS verify" in output


@pytest.mark.parametrize("revoked", ["", "client", "server"])
async def test_leafnodes_check_each_other(
    server_kind: ServerKind, revoked: str, responder: OcspResponder, tmp_path: Path
) -> None:
    hub, spoke = (
        responder.issue(side, answer=Answer(status="revoked" if side == revoked else "good"))
        for side in ("server", "client")
    )
    more = "verify: true, ocsp_peer { verify: true, ca_timeout: 9 }"
    async with linked_pair(
        (server_kind, server_kind),
        "leafnode",
        listening=hub.tls_block(tmp_path, more),
        dialing=spoke.tls_block(tmp_path, more),
        listening_top="ocsp_cache: false",
        dialing_top="ocsp_cache: false",
    ) as servers:
        if revoked:
            await eventually(lambda: f"{revoked} not OCSP valid" in servers[revoked == "server"].log_text())
        else:
            await assert_linked(*servers)
            assert responder.requests(hub) and responder.requests(spoke)


async def test_mqtt_listener_uses_its_own_ocsp_peer(responder: OcspResponder, tmp_path: Path) -> None:
    own = issue("server", LOOPBACK, issuer=responder.root)
    tls = own.tls_block(tmp_path, "verify: true, ocsp_peer { verify: true, ca_timeout: 9 }")
    async with running_server(ServerKind.NATSFLEET, config=f"{mqtt_config(tls)}\nocsp_cache: false") as server:
        context = responder.issue("client", answer=Answer(status="revoked")).context(tmp_path)
        async with await trio.open_tcp_stream("127.0.0.1", mqtt_port(server)) as stream:
            await trio.SSLStream(stream, context, server_hostname="127.0.0.1").do_handshake()
            await eventually(lambda: "client not OCSP valid" in server.log_text())
