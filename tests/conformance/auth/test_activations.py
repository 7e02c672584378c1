"""Imports start and stop while clients stay connected, as activation tokens and exports change."""

from __future__ import annotations

import time
from typing import Any

import pytest

from tests.conformance.auth.claims.probes import read_all, summarize
from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, full_resolver_config, user_jwt
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")
CONFIG = full_resolver_config(OPERATOR, SYSTEM, more='timeout: "100ms"') + 'http: "127.0.0.1:-1"\n'
PERIOD_S = 5


class Pair:
    """An exporting and an importing account, with a private export of `e` of the given kind."""

    def __init__(self, server: Server, dial: Dial, kind: str) -> None:
        self.server, self._dial, self._kind = server, dial, kind
        self.exporter, self.importer = Issuer("account"), Issuer("account")

    async def push_exporter(self, **claims: Any) -> None:
        await self.push(self.exporter, exports=[{"type": self._kind, "subject": "e", "token_req": True, **claims}])

    async def push_importer(self, signer: Issuer | None = None, **period: int) -> None:
        claims = {"type": "activation", "version": 2, "subject": "e", "kind": self._kind}
        if signer is not None:
            claims["issuer_account"] = self.exporter.public
        token = (signer or self.exporter).issue(self.importer.public, claims, **period)
        await self.push(
            self.importer,
            imports=[{"type": self._kind, "subject": "e", "account": self.exporter.public, "token": token}],
        )

    async def connect(self) -> None:
        clients = [await self.login(self.exporter), await self.login(self.importer)]
        self._sender, self._receiver = clients if self._kind == "stream" else reversed(clients)
        await self._receiver.subscribe("e")

    async def flows(self) -> bool:
        await self._sender.publish("e")
        return summarize(await read_all(self._receiver)) == ["e"]

    async def is_stopped(self) -> bool:
        return not await self.flows()

    async def reasons(self) -> list[str]:
        detail = (await get(self.server, f"/accountz?acc={self.importer.public}")).json()["account_detail"]
        return [item["invalid_reason"] for item in detail["imports"] if item["invalid"]]

    async def expect_log(self, text: str) -> None:
        line = f'Account [{self.importer.public}] import of "e" from account "{self.exporter.public}" {text}'
        await eventually(lambda: line in self.server.log_text(), what=line)

    async def login(self, account: Issuer) -> RawClient:
        client: RawClient = await self._dial(self.server)
        return await client.connect(jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]))

    async def push(self, account: Issuer, **claims: Any) -> None:
        system = await JetStreamClient(await self.login(SYSTEM)).open()
        response = await system.request("$SYS.REQ.CLAIMS.UPDATE", account_jwt(account, OPERATOR, **claims).encode())
        assert response.json()["data"]["code"] == 200


@pytest.mark.parametrize("kind", ["stream", "service"])
async def test_revocation_stops_and_restores_import(shared_server: StartServer, dial: Dial, kind: str) -> None:
    pair = Pair(shared_server(CONFIG), dial, kind)
    await pair.push_exporter()
    await pair.push_importer()
    await pair.connect()
    assert await pair.flows()
    await pair.push_exporter(revocations={pair.importer.public: int(time.time()) + 60})
    await eventually(pair.is_stopped)
    await pair.push_exporter(name="again")
    await eventually(pair.flows)


@pytest.mark.parametrize("kind", ["stream", "service"])
async def test_import_stops_when_its_token_expires(shared_server: StartServer, dial: Dial, kind: str) -> None:
    pair = Pair(shared_server(CONFIG), dial, kind)
    await pair.push_exporter()
    await pair.push_importer()
    await pair.connect()
    expires_s = int(time.time()) + PERIOD_S
    await pair.push_importer(exp=expires_s)
    await eventually(pair.is_stopped, within_s=PERIOD_S + 10)
    assert time.time() >= expires_s


async def test_inactive_import_is_reported_with_its_reason(dial: Dial) -> None:
    async with running_server(ServerKind.NATSFLEET, config=CONFIG) as server:
        pair = Pair(server, dial, "stream")
        await pair.push_importer()
        await pair.login(pair.importer)

        async def expect_inactive(reason: str) -> None:
            await pair.expect_log(f"is inactive: {reason}")
            assert await pair.reasons() == [reason]

        await expect_inactive("the exporting account is unknown or invalid")
        await pair.push_exporter(subject="other")
        await expect_inactive("the exporting account does not export this subject")
        await pair.push_exporter(revocations={"*": 1 << 40})
        await expect_inactive("the activation token is revoked")
        await pair.push_importer(exp=1)
        await pair.push_exporter()
        await expect_inactive("the activation token has expired")
        await pair.connect()
        starts_s = int(time.time()) + PERIOD_S
        await pair.push_importer(nbf=starts_s)
        await expect_inactive("the activation token is not yet valid")
        await eventually(pair.flows, within_s=PERIOD_S + 10)
        assert time.time() >= starts_s
        await pair.expect_log("is active")
        assert await pair.reasons() == []


@pytest.mark.parametrize("kind", ["stream", "service"])
async def test_import_follows_a_new_signing_key_and_a_renewed_exporter(dial: Dial, kind: str) -> None:
    old, new = Issuer("account"), Issuer("account")
    async with running_server(ServerKind.NATSFLEET, config=CONFIG) as server:
        pair = Pair(server, dial, kind)
        exports = [{"type": kind, "subject": "e", "token_req": True}]
        await pair.push(pair.exporter, exports=exports, signing_keys=[old.public])
        await pair.push_importer(signer=old)
        await pair.connect()
        assert await pair.flows()
        await pair.push(pair.exporter, exports=exports, signing_keys=[new.public])
        await eventually(pair.is_stopped)
        await pair.push_importer(signer=new)
        await eventually(pair.flows)

        await pair.push(pair.exporter, exports=exports, signing_keys=[new.public], exp=1)
        await pair.push(pair.exporter, exports=exports, signing_keys=[new.public])
        await pair.connect()
        await eventually(pair.flows)
