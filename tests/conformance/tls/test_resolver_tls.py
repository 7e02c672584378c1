"""`resolver_tls`: the certificates between a URL resolver and its account server."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric import ec

from tests.kit.account_server import PATH, AccountServer
from tests.kit.jwts import Issuer, operator_jwt
from tests.kit.pki import CA, LOOPBACK, Issued, as_version_1, issue
from tests.kit.servers import ServerKind, expect_start_failure, running_server


@asynccontextmanager
async def https_account_server(
    own: Issued, client: Issued, directory: Path, *, verify_mode: ssl.VerifyMode = ssl.CERT_REQUIRED
) -> AsyncIterator[tuple[AccountServer, str]]:
    """Yield an account server that demands a client certificate, and a configuration that uses it."""
    context = own.context(directory, ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = verify_mode
    context.load_verify_locations(client.write_root(directory))
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]
    web = AccountServer(port)

    async def serve(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await web.serve(trio.SSLStream(stream, context, server_side=True, https_compatible=True))

    files = client.write(directory)
    config = f"""
        operator: "{operator_jwt(Issuer("operator"))}"
        resolver: URL(https://localhost:{port}{PATH})
        resolver_tls {{ cert_file: "{files}", key_file: "{files}", ca_file: "{own.write_root(directory)}" }}"""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [listener])
        yield web, config
        nursery.cancel_scope.cancel()


async def test_ordinary_certificates_are_accepted(server_kind: ServerKind, tmp_path: Path) -> None:
    own = issue("web", CA, LOOPBACK, key=ec.generate_private_key(ec.SECP521R1()))
    client = as_version_1(issue("client", issuer=issue("root", CA)))
    async with https_account_server(own, client, tmp_path) as (web, config), running_server(server_kind, config=config):
        assert PATH in web.requested_paths


@pytest.mark.parametrize("problem", ["expired", "only a common name"])
async def test_invalid_certificate_is_rejected(server_kind: ServerKind, problem: str, tmp_path: Path) -> None:
    own = issue("web", CA, LOOPBACK, days=(-2, -1)) if problem == "expired" else issue("localhost", CA)
    async with https_account_server(own, issue("client", CA), tmp_path) as (web, config):
        code, output = await trio.to_thread.run_sync(partial(expect_start_failure, server_kind, config=config))
        assert code != 0 and "certificate" in output
        assert not web.requested_paths


async def test_roots_of_the_system_are_trusted_by_default(server_kind: ServerKind, tmp_path: Path) -> None:
    own = issue("web", CA, LOOPBACK)
    roots = {"SSL_CERT_FILE": str(own.write_root(tmp_path))}
    async with (
        https_account_server(own, own, tmp_path, verify_mode=ssl.CERT_NONE) as (web, config),
        running_server(server_kind, config=config.partition("resolver_tls")[0], more_environment=roots),
    ):
        assert PATH in web.requested_paths
