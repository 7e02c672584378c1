"""`tls { verify: optional }` asks for a client certificate, and verifies one that is presented."""

import ssl

import pytest
import trio

from tests.kit.certificates import CertificateAuthority
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server


async def test_only_an_untrusted_certificate_is_refused(tmp_path):
    (tmp_path / "other").mkdir()
    authority, other = CertificateAuthority(tmp_path), CertificateAuthority(tmp_path / "other")
    own = authority.issue_server()
    files = f'cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}"'
    async with running_server(ServerKind.NATSFLEET, config=f"tls {{ {files}, verify: optional }}") as server:

        async def connect(issuer):
            certificate = issuer and issuer.issue("client", subject=[("CN", "client")])
            async with raw_client(server, tls=authority.client_context(certificate)) as client:
                assert "tls_verify" not in client.info
                await client.connect()

        await connect(None)
        await connect(authority)
        with pytest.raises((AssertionError, ssl.SSLError, trio.BrokenResourceError)):
            await connect(other)
