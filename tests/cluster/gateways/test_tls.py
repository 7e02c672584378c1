"""Gateway TLS between natsfleet and nats-server."""

from __future__ import annotations

import signal

import pytest

from tests.cluster.gateways.test_gateways import CLIENT_OPTIONS
from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import PAIRS, connected_client, pair_name
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.servers import ServerKind, running_server
from tests.kit.superclusters import wait_for_full_mesh

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)


def build_tls_block(authority: CertificateAuthority, extra: str = "") -> str:
    cert = authority.issue_server()
    files = f'cert_file: "{cert.cert_file}", key_file: "{cert.key_file}", ca_file: "{authority.ca_file}"'
    return f"tls {{ {files}\n{extra} }}"


@pairs
@pytest.mark.parametrize("extra", ["", "verify_cert_and_check_known_urls: true"], ids=["", "known urls"])
async def test_gateway_over_tls(kinds: Kinds, extra: str, authority: CertificateAuthority) -> None:
    tls_config = build_tls_block(authority, extra)
    async with running_server(kinds[0], config=gateway_config(name="G0", more=tls_config)) as seed:
        # The server certificate must match the URL's host name; the client certificate must match a known URL.
        config = gateway_config(name="G1", more=tls_config).replace(
            "gateways: []", f'gateways: [{{name: G0, url: "nats://localhost:{await gateway_port(seed)}"}}]'
        )
        if extra:
            # The seed has no gateway URLs, so no certificate can match.
            async with running_server(kinds[1], config=config) as joiner:
                await eventually(lambda: "Error connecting" in joiner.log_text() or "closed" in joiner.log_text())
                assert "Inbound gateway connection from" not in seed.log_text()
            return
        async with (
            running_server(kinds[1], config=config) as joiner,
            connected_client(seed, **CLIENT_OPTIONS) as one,
            connected_client(joiner, **CLIENT_OPTIONS) as other,
        ):
            await wait_for_full_mesh([one, other])
            size = 300_000
            await other.subscribe("big", sid="1")
            await wait_for_full_mesh([one, other])
            await one.publish("big", b"x" * size)
            assert (await other.expect_message()).payload == b"x" * size


async def test_untrusted_peer_is_rejected(
    authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    untrusted_ca = CertificateAuthority(tmp_path_factory.mktemp("untrusted"))
    async with running_server(
        ServerKind.NATSFLEET, config=gateway_config(name="G0", more=build_tls_block(authority))
    ) as seed:
        remotes = {"G0": await gateway_port(seed)}
        for extra in (build_tls_block(untrusted_ca), ""):
            config = gateway_config(name="G1", remotes=remotes, more=extra)
            async with running_server(ServerKind.NATSFLEET, config=config) as joiner:
                await eventually(lambda: "Error connecting to explicit gateway" in joiner.log_text())
                assert "registered" not in joiner.log_text() + seed.log_text()


async def test_reload_rotates_certificate(
    authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory = tmp_path_factory.mktemp("renewed")
    old, renewed = authority.issue("gateway-old", dns=("elsewhere",)), authority.issue_server("gateway-renewed")
    files = f'cert_file: "{directory}/cert.pem", key_file: "{directory}/cert.key", ca_file: "{authority.ca_file}"'
    for name, part in (("cert.pem", old.cert_file), ("cert.key", old.key_file)):
        (directory / name).write_bytes(part.read_bytes())
    async with running_server(
        ServerKind.NATSFLEET, config=gateway_config(name="G0", more=f"tls {{ {files} }}")
    ) as seed:
        config = gateway_config(name="G1", remotes={"G0": await gateway_port(seed)}, more=build_tls_block(authority))
        async with (
            running_server(ServerKind.NATSFLEET, config=config) as joiner,
            connected_client(seed) as one,
            connected_client(joiner) as other,
        ):
            await eventually(lambda: "x509" in joiner.log_text(), what="the old certificate to be rejected")
            for name, part in (("cert.pem", renewed.cert_file), ("cert.key", renewed.key_file)):
                (directory / name).write_bytes(part.read_bytes())
            seed.signal(signal.SIGHUP)
            await wait_for_full_mesh([one, other])
