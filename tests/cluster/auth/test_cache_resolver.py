"""The cache resolver stores only the account JWTs in use and fetches them from other servers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import NamedTuple

import pytest
import trio

from tests.kit.clusters import PAIRS, cluster_config, pair_name
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, full_resolver_config, user_jwt
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""(full resolver, cache resolver) server kinds."""

OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")
FULL_RESOLVER = full_resolver_config(OPERATOR, SYSTEM)


class Servers(NamedTuple):
    full: Server
    cache: Server


@asynccontextmanager
async def resolver_pair(kinds: Kinds, *, extra: str = "") -> AsyncIterator[Servers]:
    """Run one server with a full resolver and one with a cache resolver."""
    caching = FULL_RESOLVER.replace("type: full,", f"type: cache, {extra}")
    async with running_server(kinds[0], config=cluster_config() + FULL_RESOLVER) as full:
        config = cluster_config(routes=(full.port("cluster"),)) + caching
        async with running_server(kinds[1], config=config) as cache:
            yield Servers(full, cache)


async def connect_as(stack: AsyncExitStack, server: Server, account: Issuer) -> RawClient:
    """Connect as a user of `account` and expect success."""
    client = await stack.enter_async_context(raw_client(server))
    jwt, nonce = user_jwt(USER, account), client.info["nonce"]
    return await client.connect(jwt=jwt, sig=USER.sign(nonce), headers=True, no_responders=True)


async def push(system: JetStreamClient, jwt: str, *, within_s: float = 10.0) -> set[str]:
    """Push a JWT and return the servers' status messages. One may be missing until the route is up."""
    reply, statuses = await system.send("$SYS.REQ.CLAIMS.UPDATE", jwt.encode()), set()
    with trio.move_on_after(within_s):
        while len(statuses) < 2:
            message = await system.client.expect_message()
            if message.subject == reply:
                statuses.add(message.json()["data"]["message"])
    return statuses


async def wait_for_both_resolvers(system: JetStreamClient) -> None:
    async def both_respond() -> bool:
        statuses = await push(system, account_jwt(Issuer("account"), OPERATOR), within_s=0.5)
        return statuses == {"jwt updated", "jwt update cache skipped"}

    await eventually(both_respond, what="responses from both servers")


def has_file(server: Server, account: Issuer) -> bool:
    return (server.folder / "jwt" / f"{account.public}.jwt").exists()


@pairs
async def test_cache_stores_only_used_accounts(kinds: Kinds) -> None:
    account = Issuer("account")
    async with resolver_pair(kinds) as servers, AsyncExitStack() as stack:
        system = await JetStreamClient(await connect_as(stack, servers.full, SYSTEM)).open()
        await wait_for_both_resolvers(system)
        assert await push(system, account_jwt(account, OPERATOR)) == {"jwt updated", "jwt update cache skipped"}
        assert not has_file(servers.cache, account)
        await connect_as(stack, servers.cache, account)
        assert has_file(servers.cache, account)
        changed = account_jwt(account, OPERATOR, name="new")
        assert await push(system, changed) == {"jwt updated", "jwt updated cache"}


@pairs
async def test_cache_expiry_keeps_connections_open(kinds: Kinds) -> None:
    account = Issuer("account")
    async with resolver_pair(kinds, extra='ttl: "2s",') as servers, AsyncExitStack() as stack:
        system = await JetStreamClient(await connect_as(stack, servers.full, SYSTEM)).open()
        await wait_for_both_resolvers(system)
        await push(system, account_jwt(account, OPERATOR))
        client = await connect_as(stack, servers.cache, account)
        assert has_file(servers.cache, account)
        await eventually(lambda: not has_file(servers.cache, account), what="the cached JWT to be evicted")
        await client.ping_pong()
        await connect_as(stack, servers.cache, account)


@pairs
async def test_system_account_is_fetched_once_a_server_has_it(kinds: Kinds) -> None:
    bare = FULL_RESOLVER[: FULL_RESOLVER.index("resolver_preload")].replace("type: full", "type: cache")
    async with running_server(kinds[1], config=cluster_config() + bare) as cache:
        await eventually(lambda: "Using bootstrapping system account" in cache.log_text(), what="the placeholder")
        assert "Managing some jwt in exclusive directory" in cache.log_text()
        async with running_server(kinds[0], config=cluster_config(routes=(cache.port("cluster"),)) + FULL_RESOLVER):
            await eventually(lambda: "System account fetched and updated" in cache.log_text(), what="the fetch")
            assert has_file(cache, SYSTEM)
