"""`tls { verify: optional }` asks for a client certificate, and verifies one that is presented."""

import signal
import ssl

import pytest
import trio

from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server


@pytest.mark.parametrize("by_flags", [False, True])
async def test_only_an_untrusted_certificate_is_refused(tmp_path, by_flags):
    (tmp_path / "other").mkdir()
    authority, other = CertificateAuthority(tmp_path), CertificateAuthority(tmp_path / "other")
    own = authority.issue_server()
    files = f'cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}"'
    flags = [f"--tlscert={own.cert_file}", f"--tlskey={own.key_file}", f"--tlscacert={authority.ca_file}"]
    start = (
        {"args": [*flags, "--tlsverify=optional"]} if by_flags else {"config": f"tls {{ {files}, verify: optional }}"}
    )
    async with running_server(ServerKind.NATSFLEET, **start) as server:

        async def connect(issuer):
            certificate = issuer and issuer.issue("client", subject=[("CN", "client")])
            async with raw_client(server, tls=authority.client_context(certificate)) as client:
                assert "tls_verify" not in client.info
                await client.connect()

        await connect(None)
        await connect(authority)
        with pytest.raises((AssertionError, ssl.SSLError, trio.BrokenResourceError)):
            await connect(other)


async def test_reload_without_tls_announces_no_verification(tmp_path):
    authority = CertificateAuthority(tmp_path)
    own = authority.issue_server()
    files = f'cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}"'
    async with running_server(
        ServerKind.NATSFLEET, config=f"tls {{ {files}, verify: true }}", monitoring=True
    ) as server:
        assert (await get(server, "/varz")).json()["tls_verify"]
        server.write_config("")
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        async with raw_client(server) as client:
            assert "tls_verify" not in client.info
        assert "tls_verify" not in (await get(server, "/varz")).json()
