"""An operator-mode account whose JWT a test changes on running servers, through any kind of resolver."""

from __future__ import annotations

import json
import time
from typing import Any

from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.raw_client import RawClient
from tests.kit.system_client import SystemClient

TOO_MANY_CONNECTIONS = "maximum account active connections exceeded"
OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")
SYSTEM_JWT = account_jwt(SYSTEM, OPERATOR, name="SYS")
TRUST = f'operator: "{operator_jwt(OPERATOR, system_account=SYSTEM.public)}"\n'


def memory_resolver(accounts: dict[Issuer, str]) -> str:
    """Return configuration with a memory resolver that has the system account and these account JWTs."""
    return f"{TRUST}resolver: MEMORY\n" + resolver_preload_config({SYSTEM: SYSTEM_JWT, **accounts})


def full_resolver(accounts: dict[Issuer, str]) -> str:
    """Return configuration with a full resolver that has the system account and these account JWTs."""
    return memory_resolver(accounts).replace("MEMORY", '{ type: full, dir: "$FOLDER/jwt" }', 1)


def credentials(nonce: str, issuer: Issuer, **claims: Any) -> dict[str, str]:
    """Return the CONNECT fields of a new JWT for `USER`."""
    return {"jwt": user_jwt(USER, issuer, **claims), "sig": USER.sign(nonce)}


async def log_in(client: RawClient, issuer: Issuer, **claims: Any) -> RawClient:
    """Authenticate a connection that has read INFO."""
    return await client.connect(**credentials(client.info["nonce"], issuer, **claims), headers=True, no_responders=True)


async def log_in_to_jetstream(client: RawClient, account: Issuer) -> JetStreamClient:
    return await JetStreamClient(await log_in(client, account)).open()


async def log_in_to_system(client: RawClient) -> SystemClient:
    return await SystemClient(await log_in(client, SYSTEM)).open()


async def push(system: SystemClient, account: Issuer, *, servers: int = 1, **claims: Any) -> None:
    """Send a new JWT for a loaded account and wait until that many servers have applied it."""
    token = account_jwt(account, OPERATOR, name=f"app-{time.monotonic_ns()}", **claims)
    reply = await system.send(f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.UPDATE", token.encode())
    updated: set[str] = set()
    while len(updated) < servers:
        response = (await system.next_message(reply)).json()
        assert response.get("data", {}).get("code") == 200, response
        updated.add(response["server"]["id"])


async def is_admitted(client: RawClient, **options: Any) -> bool:
    """Send CONNECT and return whether it is accepted. The only other outcome allowed is the connection limit."""
    await client.send(b"CONNECT %b\r\nPING\r\n" % json.dumps({"verbose": False, **options}).encode())
    while (item := await client.next_item()).startswith(b"INFO "):
        pass
    assert item in (b"PONG\r\n", f"-ERR '{TOO_MANY_CONNECTIONS}'\r\n".encode()), item
    return item == b"PONG\r\n"
