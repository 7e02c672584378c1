"""Correctly signed JWTs with mutated claims: natsfleet admits no user that nats-server rejects, and keeps running.

JWT_MUTATIONS sets the number of tokens per test.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from random import Random

import pytest

from tests.kit.jetstream import JetStreamClient
from tests.kit.jwt_mutations import decode_segment, mutate_claims, resign
from tests.kit.jwt_samples import EXPORTER, EXPORTER_JWT, OPERATOR, SYSTEM, USER, sample_account, sample_users
from tests.kit.jwts import Issuer, full_resolver_config, user_jwt
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server

COUNT = int(os.environ.get("JWT_MUTATIONS", "300"))
CONFIG = full_resolver_config(OPERATOR, SYSTEM, more='timeout: "20ms"')


class Target:
    """A server and a system account client."""

    def __init__(self, server: Server, system: JetStreamClient) -> None:
        self.server, self._system = server, system

    async def push(self, jwt: str) -> None:
        await self._system.request("$SYS.REQ.CLAIMS.UPDATE", jwt.encode())

    async def admits(self, jwt: str) -> bool:
        async with raw_client(self.server) as client:
            await client.send_connect(jwt=jwt, sig=USER.sign(client.info["nonce"]), verbose=False)
            await client.send(b"PING\r\n")
            # A limit of zero subscriptions is reported after the login has succeeded.
            return await client.next_item() in (b"PONG\r\n", b"-ERR 'maximum subscriptions exceeded'\r\n")


@pytest.fixture
async def targets() -> AsyncIterator[list[Target]]:
    """natsfleet and nats-server."""
    async with AsyncExitStack() as stack:
        targets = []
        for kind in (ServerKind.NATSFLEET, ServerKind.NATS_SERVER):
            server = await stack.enter_async_context(running_server(kind, config=CONFIG))
            client = await stack.enter_async_context(raw_client(server))
            await client.connect(jwt=user_jwt(USER, SYSTEM), sig=USER.sign(client.info["nonce"]))
            targets.append(Target(server, await JetStreamClient(client).open()))
            await targets[-1].push(EXPORTER_JWT)
        yield targets
        assert await targets[0].admits(user_jwt(USER, EXPORTER))
        assert "Traceback" not in targets[0].server.log_text()


async def test_mutated_users(targets: list[Target]) -> None:
    random, account, (ours, theirs) = Random(4), Issuer("account"), targets
    for target in targets:
        await target.push(sample_account(account))
    users = sample_users(account)
    tokens = [resign(mutate_claims(token, random), signer) for token, signer in random.choices(users, k=COUNT)]
    admitted = [token for token in tokens if await ours.admits(token)]
    assert 0 < len(admitted) < COUNT
    assert [decode_segment(token.split(".")[1]) for token in admitted if not await theirs.admits(token)] == []


async def test_mutated_accounts(targets: list[Target]) -> None:
    random, (ours, theirs) = Random(5), targets
    admitted, wrong = 0, []
    for _ in range(COUNT):
        account = Issuer("account")
        token, (user, _) = (
            resign(mutate_claims(sample_account(account), random), OPERATOR),
            random.choice(sample_users(account)),
        )
        await ours.push(token)
        if await ours.admits(user):
            admitted += 1
            await theirs.push(token)
            wrong += [] if await theirs.admits(user) else [decode_segment(token.split(".")[1])]
    assert 0 < admitted < COUNT
    assert wrong == []
