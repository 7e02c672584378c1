"""Logins with TLS and JWTs that each load an account, and updates to those accounts."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import trio

from tests.conftest import Dial
from tests.kit.certificates import CertificateAuthority
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, full_resolver_config, user_jwt
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")


class Site:
    """A resolver directory and a server certificate."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._authority = CertificateAuthority(folder)
        self.certificate = self._authority.issue_server()
        files = f'cert_file: "{self.certificate.cert_file}", key_file: "{self.certificate.key_file}"'
        resolver = full_resolver_config(OPERATOR, SYSTEM).replace("$FOLDER", str(folder))
        self.config = f"{resolver}tls {{ {files}, timeout: 30 }}\n"
        (folder / "jwt").mkdir()

    def store_account(self) -> Issuer:
        account = Issuer("account")
        (self._folder / "jwt" / f"{account.public}.jwt").write_text(account_jwt(account, OPERATOR))
        return account

    async def open(self, server: Server, dial: Dial) -> RawClient:
        client: RawClient = await dial(server)
        await client.start_tls(self._authority.client_context())
        return client

    async def log_in(self, server: Server, dial: Dial, jwt: str) -> RawClient:
        client = await self.open(server, dial)
        return await client.connect(jwt=jwt, sig=USER.sign(client.info["nonce"]), headers=True, no_responders=True)


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


async def test_simultaneous_logins_are_bound_to_their_own_accounts(
    server_kind: ServerKind, dial: Dial, site: Site
) -> None:
    accounts, bound = [site.store_account() for _ in range(100)], {}

    async def ask_account(server: Server, account: Issuer) -> None:
        client = await JetStreamClient(await site.log_in(server, dial, user_jwt(USER, account))).open()
        bound[account.public] = (await client.request("$SYS.REQ.USER.INFO")).json()["data"]["account"]

    async with running_server(server_kind, config=site.config) as server, trio.open_nursery() as nursery:
        for account in accounts:
            nursery.start_soon(ask_account, server, account)
    assert bound == {account.public: account.public for account in accounts}


async def test_accounts_load_and_change_while_the_certificate_is_being_replaced(
    server_kind: ServerKind, dial: Dial, site: Site
) -> None:
    account = site.store_account()
    jwt = user_jwt(USER, account)
    async with running_server(server_kind, config=site.config) as server:
        system = await JetStreamClient(await site.log_in(server, dial, user_jwt(USER, SYSTEM))).open()
        Path(site.certificate.key_file).unlink()
        connected = await site.log_in(server, dial, jwt)

        revoking = account_jwt(account, OPERATOR, revocations={USER.public: int(time.time())})
        assert "error" not in (await system.request("$SYS.REQ.CLAIMS.UPDATE", revoking.encode())).json()
        await connected.expect_err_and_close("User Authentication Revoked")
        again = await site.open(server, dial)
        await again.send_connect(jwt=jwt, sig=USER.sign(again.info["nonce"]))
        await again.expect_err_and_close("Authorization Violation")


async def test_max_connections_counts_tls_clients_that_left(dial: Dial, site: Site) -> None:
    """nats-server closes a client over the limit before the TLS handshake."""
    jwt = user_jwt(USER, SYSTEM)
    async with running_server(ServerKind.NATSFLEET, config=f"{site.config}max_connections: 3\n") as server:
        for _ in range(3):
            refused = await site.open(server, dial)
            await refused.send_connect()
            await refused.expect_err_and_close("Authorization Violation")
        for _ in range(3):
            await site.log_in(server, dial, jwt)
        await (await site.open(server, dial)).expect_err_and_close("maximum connections exceeded")
