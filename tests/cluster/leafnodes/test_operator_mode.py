"""Leafnodes with JWT authentication. The hub runs in operator mode, and the leafnode optionally does too."""

from __future__ import annotations

import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.kit.clusters import PAIRS, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import (
    Issuer,
    account_jwt,
    format_creds_file,
    full_resolver_config,
    operator_config,
    resolver_preload_config,
    user_jwt,
)
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""(hub, leafnode) server kinds."""

OPERATOR, SYSTEM, APP, USER, EDGE = (Issuer(kind) for kind in ("operator", "account", "account", "user", "user"))
UPDATE = "$SYS.REQ.CLAIMS.UPDATE"
OPERATOR_CONFIG = operator_config(OPERATOR, system_account=SYSTEM.public)
HUB = 'server_name: hub\nhttp: "127.0.0.1:-1"\nleafnodes { listen: "127.0.0.1:-1" }\n'


def hub_config(app: str | None = None) -> str:
    """Build a hub configuration with the APP and SYSTEM accounts."""
    accounts = {SYSTEM: account_jwt(SYSTEM, OPERATOR), APP: app or account_jwt(APP, OPERATOR, name="APP")}
    return HUB + OPERATOR_CONFIG + resolver_preload_config(accounts)


def build_remote(hub: Server, creds: Path, account: str = "") -> str:
    local = f'account: "{account}"' if account else ""
    return f'{{ url: "nats://127.0.0.1:{leaf_port(hub)}", credentials: "{creds}", {local} }}'


def spoke_config(*remotes: str, reconnect: str = "100ms") -> str:
    return f"server_name: spoke\nleafnodes {{ reconnect: '{reconnect}', remotes: [ {', '.join(remotes)} ] }}\n"


@pytest.fixture
def creds(tmp_path: Path) -> Path:
    """A credentials file for a user of APP."""
    return write_creds(tmp_path / "edge.creds", user_jwt(EDGE, APP))


def write_creds(path: Path, jwt: str) -> Path:
    path.write_text(format_creds_file(EDGE, jwt))
    return path


@asynccontextmanager
async def connect_user(server: Server, account: Issuer) -> AsyncIterator[RawClient]:
    async with raw_client(server) as client:
        yield await client.connect(jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]), headers=True)


async def get_leafnodes(hub: Server) -> list[dict[str, str]]:
    rows: list[dict[str, str]] = (await get(hub, "/leafz")).json()["leafs"] or []
    return rows


@pairs
async def test_leafnode_binds_to_credentials_account(kinds: Kinds, creds: Path, tmp_path: Path) -> None:
    """Uses one remote for the application account and one for the system account."""
    system_creds = write_creds(tmp_path / "system.creds", user_jwt(EDGE, SYSTEM))
    async with running_server(kinds[0], config=hub_config()) as hub:
        config = spoke_config(build_remote(hub, creds), build_remote(hub, system_creds, "$SYS"))
        async with (
            running_server(kinds[1], config=config) as spoke,
            connect_user(hub, APP) as hub_client,
            raw_client(spoke) as leaf_client,
        ):
            await leaf_client.connect()
            await wait_for_delivery(hub_client, leaf_client, "down")
            await wait_for_delivery(leaf_client, hub_client, "up")

            async def both_are_up() -> bool:
                return {leaf["account"] for leaf in await get_leafnodes(hub)} == {APP.public, SYSTEM.public}

            await eventually(both_are_up, what="both accounts at the hub")


@pairs
async def test_leafnode_in_operator_mode(kinds: Kinds, creds: Path) -> None:
    async with running_server(kinds[0], config=hub_config()) as hub:
        own = hub_config().replace(HUB, spoke_config(build_remote(hub, creds, APP.public)))
        async with (
            running_server(kinds[1], config=own) as spoke,
            connect_user(hub, APP) as hub_client,
            connect_user(spoke, APP) as leaf_client,
        ):
            await wait_for_delivery(hub_client, leaf_client, "down")
            await wait_for_delivery(leaf_client, hub_client, "up")


@pairs
async def test_remote_waits_for_unresolved_account(kinds: Kinds, creds: Path) -> None:
    async with running_server(kinds[0], config=hub_config()) as hub:
        config = full_resolver_config(OPERATOR, SYSTEM) + spoke_config(build_remote(hub, creds, APP.public))
        async with running_server(kinds[1], config=config) as spoke, connect_user(spoke, SYSTEM) as client:
            system = await JetStreamClient(client).open()
            assert "data" in (await system.request(UPDATE, account_jwt(APP, OPERATOR).encode())).json()

            async def is_up() -> bool:
                return bool(await get_leafnodes(hub))

            await eventually(is_up, what="the leaf node")


@asynccontextmanager
async def hub_with_leafnode(kinds: Kinds, creds: Path) -> AsyncIterator[Server]:
    """Yield a hub once a leafnode has connected with `creds`.

    The reconnect delay is long because nats-server never expires a JWT that it accepts during the second of its expiry.
    """
    async with (
        running_server(kinds[0], config=hub_config()) as hub,
        running_server(kinds[1], config=spoke_config(build_remote(hub, creds), reconnect="2s")),
    ):

        async def is_up() -> bool:
            return bool(await get_leafnodes(hub))

        await eventually(is_up, what="the leaf node")
        yield hub


async def wait_for_disconnect(hub: Server) -> None:
    async def is_gone() -> bool:
        return not await get_leafnodes(hub)

    await eventually(is_gone, within_s=15, what="the leafnode to disconnect")


@pairs
async def test_revoked_leafnode_is_disconnected(kinds: Kinds, creds: Path) -> None:
    async with hub_with_leafnode(kinds, creds) as hub:
        revoking = account_jwt(APP, OPERATOR, name="APP", revocations={EDGE.public: 1 << 40})
        hub.write_config(hub_config(revoking))
        hub.signal(signal.SIGHUP)
        await wait_for_disconnect(hub)


@pairs
async def test_expired_leafnode_is_disconnected(kinds: Kinds, tmp_path: Path) -> None:
    """The JWT must stay valid while both servers start."""
    short = write_creds(tmp_path / "short.creds", user_jwt(EDGE, APP, members={"exp": int(time.time()) + 7}))
    async with hub_with_leafnode(kinds, short) as hub:
        await wait_for_disconnect(hub)


@pytest.mark.parametrize(
    ("user", "account"),
    [
        pytest.param({}, {"limits": {"leaf": 0}}, id="leafnode limit"),
        pytest.param({"allowed_connection_types": ["STANDARD"]}, {}, id="connection type"),
        pytest.param({"sub": {"allow": ["x"]}}, {"revocations": {"*": 1 << 40}}, id="all users revoked"),
    ],
)
@pytest.mark.parametrize("kind", ServerKind)
async def test_unauthorized_leafnode_receives_error(
    kind: ServerKind, user: dict[str, Any], account: dict[str, Any], tmp_path: Path
) -> None:
    creds = write_creds(tmp_path / "edge.creds", user_jwt(EDGE, APP, **user))
    expected = "maximum account active connections exceeded" if account.get("limits") else "Authorization Violation"
    async with (
        running_server(kind, config=hub_config(account_jwt(APP, OPERATOR, **account))) as hub,
        running_server(ServerKind.NATS_SERVER, config=spoke_config(build_remote(hub, creds))) as spoke,
    ):
        await eventually(lambda: expected in spoke.log_text(), what=expected)
        assert not await get_leafnodes(hub)
