"""Correctly signed JWTs with mutated claims: natsfleet admits no user that nats-server rejects, and keeps running.

JWT_MUTATIONS sets the number of tokens per test.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from random import Random

import pytest

from tests.kit.jetstream import JetStreamClient
from tests.kit.jwt_mutations import describe_change, mutate_claims, resign
from tests.kit.jwt_samples import EXPORTER, EXPORTER_JWT, OPERATOR, SYSTEM, USER, sample_account, sample_users
from tests.kit.jwts import Issuer, full_resolver_config, user_jwt
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server

COUNT = int(os.environ.get("JWT_MUTATIONS", "300"))
CONFIG = full_resolver_config(OPERATOR, SYSTEM, more='timeout: "20ms"')
FLOAT_OVERFLOW = re.compile(r"/template/.*=-?92233720368547758")
"""nats-server passes a scope through floating point, and so rejects integers at the ends of the 64-bit range."""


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
    admitted, wrong = 0, []
    for valid, signer in random.choices(sample_users(account), k=COUNT):
        token = resign(mutate_claims(valid, random), signer)
        if await ours.admits(token):
            admitted += 1
            wrong += [] if await theirs.admits(token) else [describe_change(valid, token)]
    assert 0 < admitted < COUNT
    assert not wrong, "\n".join(sorted(wrong))


async def test_mutated_accounts(targets: list[Target]) -> None:
    random, (ours, theirs) = Random(5), targets
    admitted, wrong = 0, []
    for _ in range(COUNT):
        account = Issuer("account")
        valid, (user, _) = sample_account(account), random.choice(sample_users(account))
        token = resign(mutate_claims(valid, random), OPERATOR)
        await ours.push(token)
        if await ours.admits(user):
            admitted += 1
            await theirs.push(token)
            change = describe_change(valid, token)
            wrong += [] if await theirs.admits(user) or FLOAT_OVERFLOW.search(change) else [change]
    assert 0 < admitted < COUNT
    assert not wrong, "\n".join(sorted(wrong))
