"""Leafnode compression and TLS, tested with a fake leafnode or hub."""

from __future__ import annotations

import json

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.certificates import CertificateAuthority
from tests.kit.leafnode_peer import LeafPeer, fake_hub, leaf_peer
from tests.kit.servers import ServerKind, running_server

REMOTES = (None, "not supported", "off", "accept", "s2_auto", "s2_uncompressed", "s2_fast", "s2_better", "s2_best")
NEGOTIATED = {
    # Configured mode, then the mode advertised to each of `REMOTES`. An empty string means no compression.
    "": ("", "", "", *("s2_auto",) * 6),
    "off": ("",) * 9,
    "accept": ("", "", "", "", "s2_fast", "s2_uncompressed", "s2_fast", "s2_better", "s2_best"),
    "s2_best": ("", "", "", *("s2_best",) * 6),
}
OUTCOMES = [
    pytest.param(local, remote, mode, id=f"{local or 'default'} and {remote}")
    for local, row in NEGOTIATED.items()
    for remote, mode in zip(REMOTES, row, strict=True)
]


def build_hub_config(compression: str) -> str:
    chosen = f"compression: {compression}" if compression else ""
    return f'server_name: hub\nleafnodes {{ listen: "127.0.0.1:-1"\n{chosen} }}\n'


def build_leafnode_config(port: int, extra: str = "", *, scheme: str = "nats") -> str:
    remote = f'{{ url: "{scheme}://127.0.0.1:{port}"\n{extra} }}'
    return f"server_name: leaf\nleafnodes {{ reconnect: '100ms'\nremotes: [ {remote} ] }}\n"


async def send_compression_info(peer: LeafPeer, mode: str) -> None:
    """Send the uncompressed INFO that advertises `mode` before CONNECT."""
    await peer.send(
        b"INFO " + json.dumps({"client_id": peer.info["client_id"], "compression": mode}).encode() + b"\r\n"
    )


@pytest.mark.parametrize("compression", sorted(NEGOTIATED))
async def test_info_advertises_compression(shared_server: StartServer, compression: str) -> None:
    async with leaf_peer(shared_server(build_hub_config(compression))) as peer:
        assert peer.info["compression"] == (compression or "s2_auto")


@pytest.mark.parametrize("remote", ["s2_auto", "s2_fast", "accept"])
async def test_compression_starts_after_info(shared_server: StartServer, login: Dial, remote: str) -> None:
    server = shared_server(build_hub_config("s2_best"))
    async with leaf_peer(server) as peer:
        await send_compression_info(peer, remote)
        peer.enable_compression()
        again = await peer.line()
        assert again.startswith(b"INFO ")
        info = json.loads(again[5:])
        assert (info["client_id"], info["nonce"]) == (peer.info["client_id"], peer.info["nonce"])
        assert info["compression"] == "s2_best" and "connect_info" not in info
        await peer.join(compress_mode="s2_uncompressed")
        assert peer.connect_info["connect_info"] is True and "compression" not in peer.connect_info
        client = await login(server)
        await client.subscribe("news", sid="1")
        while (line := await peer.line()) != b"LS+ news":
            assert line
        await peer.send(b"LMSG news 5\r\nhello\r\n")
        await client.expect(b"MSG news 1 5\r\nhello\r\n")


async def test_no_compression_without_info(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(build_hub_config("s2_best"))) as peer:
        await peer.join()
        assert peer.connect_info["connect_info"] is True


async def test_early_info_is_rejected_when_compression_is_off(shared_server: StartServer) -> None:
    async with leaf_peer(shared_server(build_hub_config("off"))) as peer:
        await send_compression_info(peer, "s2_auto")
        assert await peer.read_until_closed() == [b"-ERR 'Authorization Violation'"]


@pytest.mark.parametrize(("local", "remote", "chosen"), OUTCOMES)
async def test_remote_compression_negotiation(
    server_kind: ServerKind, local: str, remote: str | None, chosen: str
) -> None:
    extra = f"compression: {local}" if local else ""
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port, extra)):
        leaf = await hub.accept()
        await leaf.send(hub.encode_info(compression=remote))
        line = await leaf.line()
        if chosen:
            assert line.startswith(b"INFO ")
            info = json.loads(line[5:])
            assert info["client_id"] > 0 and info["compression"] == chosen
            leaf.enable_compression()
            await leaf.send(hub.encode_info(compression=remote))
            line = await leaf.line()
        assert line.startswith(b"CONNECT ")
        connect = json.loads(line[8:])
        if chosen == "s2_auto":
            # The level depends on the time it took to connect.
            assert connect["compress_mode"] in ("s2_uncompressed", "s2_fast", "s2_better", "s2_best")
        else:
            supported = remote and (local == "off" or remote != "not supported")
            assert connect["compress_mode"] == (chosen or ("off" if supported else "not supported"))
        await leaf.send(hub.encode_info(connect_info=True, remote_account="$G", nonce=None))
        while not (line := await leaf.line()).startswith(b"LS+ $LDS."):
            assert line, "the leaf node closed the connection"


def build_tls_config(authority: CertificateAuthority, extra: str = "") -> str:
    cert = authority.issue_server()
    files = f'cert_file: "{cert.cert_file}", key_file: "{cert.key_file}", ca_file: "{authority.ca_file}"'
    return f'server_name: hub\nleafnodes {{ listen: "127.0.0.1:-1"\ntls {{ {files}\n{extra} }} }}\n'


async def test_info_advertises_tls(shared_server: StartServer, authority: CertificateAuthority) -> None:
    async with leaf_peer(shared_server(build_tls_config(authority))) as peer:
        assert peer.info["tls_required"] is True and "tls_verify" not in peer.info
    async with leaf_peer(shared_server(build_tls_config(authority, "verify: true"))) as peer:
        assert peer.info["tls_required"] is True and peer.info["tls_verify"] is True


async def test_remote_upgrades_when_tls_is_required(server_kind: ServerKind) -> None:
    for scheme in ("nats", "tls"):
        async with (
            fake_hub() as hub,
            running_server(server_kind, config=build_leafnode_config(hub.port, scheme=scheme)),
        ):
            leaf = await hub.accept()
            await leaf.send(hub.encode_info(tls_required=True))
            assert (await leaf.expect_bytes())[:1] == b"\x16", scheme


async def test_remote_handshake_first(server_kind: ServerKind, authority: CertificateAuthority) -> None:
    extra = f'tls {{ ca_file: "{authority.ca_file}", handshake_first: true }}'
    async with fake_hub() as hub, running_server(server_kind, config=build_leafnode_config(hub.port, extra)):
        leaf = await hub.accept()
        assert (await leaf.expect_bytes())[:1] == b"\x16"
