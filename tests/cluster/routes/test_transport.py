"""Route compression and TLS between natsfleet and nats-server."""

from __future__ import annotations

import signal

import pytest

from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import PAIRS, clustered_pair, connected_client, pair_name
from tests.kit.eventually import eventually
from tests.kit.message_exchange import assert_messages_flow
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)

AUTO_LOW_RTT = '{ mode: s2_auto\n rtt_thresholds: ["10s", "20s", "30s"] }'
AUTO_HIGH_RTT = '{ mode: s2_auto\n rtt_thresholds: ["0s", "0s", "5s"] }'
NEGOTIATION_CASES = {
    # Configured modes of seed and joiner, then their negotiated modes.
    "defaults": ("", "", "off", "off"),
    "seed fast": ("s2_fast", "", "s2_fast", "s2_fast"),
    "joiner fast": ("", "s2_fast", "s2_fast", "s2_fast"),
    "better and best": ("s2_better", "s2_best", "s2_better", "s2_best"),
    "near": (AUTO_LOW_RTT, AUTO_LOW_RTT, "s2_uncompressed", "s2_uncompressed"),
    "auto and accept": (AUTO_LOW_RTT, "accept", "s2_uncompressed", "s2_fast"),
    "accept and auto": ("accept", AUTO_LOW_RTT, "s2_fast", "s2_uncompressed"),
    "other thresholds": (AUTO_HIGH_RTT, "s2_best", "s2_better", "s2_best"),
    "off wins": ("off", "s2_best", "off", "off"),
    "not supported": ("s2_best", "not_supported", "not supported", "not supported"),
}


def format_compression(compression: str) -> str:
    return f"compression: {compression}" if compression else ""


def build_tls_block(authority: CertificateAuthority, more: str = "") -> str:
    cert = authority.issue_server()
    files = f'cert_file: "{cert.cert_file}", key_file: "{cert.key_file}", ca_file: "{authority.ca_file}"'
    return f"tls {{ {files}\n{more} }}"


async def get_compression_modes(server: Server) -> set[str]:
    page = await get(server, "/routez")
    return {route["compression"] for route in page.json()["routes"]}


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("case", sorted(NEGOTIATION_CASES))
async def test_compression_negotiation(kinds: Kinds, case: str) -> None:
    seed_mode, joiner_mode, seed_has, joiner_has = NEGOTIATION_CASES[case]
    modes = {"more": format_compression(seed_mode), "joiner_more": format_compression(joiner_mode)}
    async with clustered_pair(kinds, monitoring=True, **modes) as (seed, joiner), connected_client(seed) as one:
        async with connected_client(joiner) as other:
            await assert_messages_flow(one, other)

        async def is_negotiated() -> bool:
            """s2_auto settles only after the first RTT measurement."""
            return (await get_compression_modes(seed), await get_compression_modes(joiner)) == (
                {seed_has},
                {joiner_has},
            )

        await eventually(is_negotiated, what=f"{seed_has} and {joiner_has}")


@pairs
@pytest.mark.parametrize("compression", ["off", "s2_fast", "s2_best"])
async def test_route_over_tls(kinds: Kinds, compression: str, authority: CertificateAuthority) -> None:
    more = build_tls_block(authority) + "\n" + format_compression(compression)
    async with clustered_pair(kinds, more=more, monitoring=True) as (seed, joiner), connected_client(seed) as one:
        async with connected_client(joiner) as other:
            await assert_messages_flow(one, other)
        assert (await get_compression_modes(seed), await get_compression_modes(joiner)) == (
            {compression},
            {compression},
        )


@pairs
async def test_untrusted_ca_is_rejected(
    kinds: Kinds, authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    untrusted_ca = CertificateAuthority(tmp_path_factory.mktemp("untrusted"), name="untrusted")
    more = {"more": build_tls_block(authority), "joiner_more": build_tls_block(untrusted_ca)}
    async with clustered_pair(kinds, monitoring=True, **more) as (seed, joiner):
        for server in (seed, joiner):
            await eventually(
                lambda server=server: "TLS route handshake error: " in server.log_text(), what="a TLS handshake error"
            )
        assert (await get_compression_modes(seed), await get_compression_modes(joiner)) == (set(), set())


async def test_tls_and_plaintext_servers_do_not_connect(authority: CertificateAuthority) -> None:
    for one, other in ((build_tls_block(authority), ""), ("", build_tls_block(authority))):
        kinds = (ServerKind.NATSFLEET, ServerKind.NATSFLEET)
        async with clustered_pair(kinds, monitoring=True, more=one, joiner_more=other) as (seed, joiner):

            def handshake_failed(seed: Server = seed, joiner: Server = joiner) -> bool:
                return "TLS route handshake error: " in seed.log_text() + joiner.log_text()

            await eventually(handshake_failed, what="a TLS handshake error")
            assert not await get_compression_modes(seed) and not await get_compression_modes(joiner)


async def test_reload_rotates_certificate(
    authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    directory = tmp_path_factory.mktemp("renewed")
    old = authority.issue("seed-old", dns=("elsewhere",))
    for name, part in (("cert.pem", old.cert_file), ("cert.key", old.key_file)):
        (directory / name).write_bytes(part.read_bytes())
    files = f'cert_file: "{directory}/cert.pem", key_file: "{directory}/cert.key", ca_file: "{authority.ca_file}"'
    kinds = (ServerKind.NATSFLEET, ServerKind.NATSFLEET)
    pair = clustered_pair(kinds, monitoring=True, more=f"tls {{ {files} }}", joiner_more=build_tls_block(authority))
    async with pair as (seed, joiner):
        await eventually(lambda: "x509" in joiner.log_text(), what="the old certificate to be rejected")
        cert = authority.issue_server("renewed")
        for name, part in (("cert.pem", cert.cert_file), ("cert.key", cert.key_file)):
            (directory / name).write_bytes(part.read_bytes())
        seed.signal(signal.SIGHUP)

        async def is_connected() -> bool:
            return await get_compression_modes(seed) == {"off"}

        await eventually(is_connected, what="the route")


@pairs
async def test_server_survives_killed_peer(kinds: Kinds, authority: CertificateAuthority) -> None:
    more = build_tls_block(authority) + "\ncompression: s2_better"
    async with clustered_pair(kinds, more=more, monitoring=True) as (seed, joiner), connected_client(seed) as one:
        async with connected_client(joiner) as other:
            await assert_messages_flow(one, other)
            joiner.signal(signal.SIGKILL)

            async def route_closed() -> bool:
                return not await get_compression_modes(seed)

            await eventually(route_closed, what="the route to close")
        await one.ping_pong()
