"""A reload of `pinned_certs` applies to established connections."""

from __future__ import annotations

import signal
from hashlib import sha256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.kit.eventually import eventually
from tests.kit.pki import CA, LOOPBACK, Issued, as_version_1, issue
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tls_links import LINKS, assert_linked, linked_pair

UNUSED_PIN = "0" * 64


def pin_of(issued: Issued) -> str:
    return sha256(issued.key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()


def remove_pin(server: Server, issued: Issued) -> None:
    server.config_path.write_text(server.config_path.read_text().replace(pin_of(issued), UNUSED_PIN))
    server.signal(signal.SIGHUP)


async def test_only_unpinned_clients_are_closed(server_kind: ServerKind, tmp_path: Path) -> None:
    root = issue("root", CA, LOOPBACK)
    kept, removed = as_version_1(issue("kept", issuer=root)), issue("removed", issuer=root)
    pins = f'verify: true, pinned_certs: ["{pin_of(kept)}", "{pin_of(removed)}"]'
    async with (
        running_server(server_kind, config=root.tls_block(tmp_path, pins)) as server,
        raw_client(server, tls=kept.context(tmp_path)) as staying,
        raw_client(server, tls=removed.context(tmp_path)) as leaving,
    ):
        await staying.connect()
        await leaving.connect()
        remove_pin(server, removed)
        await leaving.expect_closed()
        await staying.ping_pong()
        await eventually(lambda: "Disconnect 1 clients due to pinned certs reload" in server.log_text())


@pytest.mark.parametrize("link", LINKS)
async def test_unpinned_server_is_closed(link: str, tmp_path: Path) -> None:
    root = issue("root", CA, LOOPBACK)
    peer = issue("peer", LOOPBACK, issuer=root)
    listening = root.tls_block(tmp_path, f'verify: true, pinned_certs: ["{pin_of(peer)}"]')
    kinds = (ServerKind.NATSFLEET, ServerKind.NATSFLEET)
    async with linked_pair(kinds, link, listening=listening, dialing=peer.tls_block(tmp_path)) as (listener, dialer):
        await assert_linked(listener, dialer)
        remove_pin(listener, peer)
        await eventually(lambda: "due to pinned certs reload" in listener.log_text())
        await eventually(lambda: "certificate not pinned" in listener.log_text(), within_s=30, what="a new handshake")


async def test_unpinned_hub_is_closed(tmp_path: Path) -> None:
    root = issue("root", CA, LOOPBACK)
    dialing = issue("peer", LOOPBACK, issuer=root).tls_block(tmp_path, f'pinned_certs: ["{pin_of(root)}"]')
    kinds = (ServerKind.NATSFLEET, ServerKind.NATSFLEET)
    async with linked_pair(kinds, "leafnode", listening=root.tls_block(tmp_path), dialing=dialing) as (hub, leafnode):
        await assert_linked(hub, leafnode)
        remove_pin(leafnode, root)
        await eventually(lambda: "certificate not pinned" in leafnode.log_text(), within_s=30, what="a new handshake")
