"""An operator's `exp` ends the logins of its accounts, unless a reload has renewed its JWT."""

import signal
import time

from tests.conformance.auth.test_jwt_users import USER, connect_as, expect_rejected
from tests.kit.edge_hub import TEMPLATE, Device, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.servers import ServerKind, running_server

OPERATOR, SIGNER, LASTING = (Issuer("operator") for _ in range(3))
SYSTEM, APP, OTHER = (Issuer("account") for _ in range(3))
STORAGE = {"disk_storage": -1, "mem_storage": -1, "streams": -1, "consumer": -1}
ACCOUNTS = resolver_preload_config(
    {
        SYSTEM: account_jwt(SYSTEM, LASTING),
        APP: account_jwt(APP, SIGNER, name="APP", limits=STORAGE),
        OTHER: account_jwt(OTHER, LASTING),
    }
)
EXPIRED = "Account Authentication Expired"


def issue_operator(lifetime_s, **claims):
    nats = {"type": "operator", "version": 2, "signing_keys": [SIGNER.public], **claims}
    return OPERATOR.issue(OPERATOR.public, nats, name="O", exp=int(time.time()) + lifetime_s)


async def reload_operator(server, old, new, *, outcome="Reloaded server configuration"):
    count = server.log_text().count(outcome)
    server.config_path.write_text(server.config_path.read_text().replace(old, new))
    server.signal(signal.SIGHUP)
    await eventually(lambda: server.log_text().count(outcome) > count)
    return new


async def test_users_and_sites_end_with_their_operator_until_a_reload_renews_it(fleet, dial):
    token = issue_operator(3600)
    trust = f'operator: ["{token}", "{operator_jwt(LASTING)}"]\nresolver: MEMORY\nsystem_account: {SYSTEM.public}\n'
    hub = EdgeHub(fleet, edge=f"account: APP\n{TEMPLATE}", more=trust + ACCOUNTS)
    server, device = fleet["n1"], Device((await hub.add("shop"))["token"])
    user, other = [await connect_as(server, dial, user_jwt(USER, account)) for account in (APP, OTHER)]
    async with leaf_peer(server) as site:
        await site.send_connect(**device.build_connect(site.info["nonce"]))
        assert (await site.line()).startswith(b"INFO ")
        token = await reload_operator(server, token, issue_operator(1))
        await user.expect_err_and_close(EXPIRED)
        while not (line := await site.line()).startswith(b"-ERR"):
            pass
        assert EXPIRED.encode() in line

    token = await reload_operator(server, token, issue_operator(-10))
    await expect_rejected(server, dial, user_jwt(USER, APP))
    assert "account or operator has expired" in await device.try_login(server)
    await other.ping_pong()

    changed = issue_operator(3600, signing_keys=[])
    await reload_operator(server, token, changed, outcome="config reload not supported for TrustedOperators")
    await reload_operator(server, changed, issue_operator(3600))
    await connect_as(server, dial, user_jwt(USER, APP))
    assert await device.try_login(server) == ""


async def test_operator_admits_nobody_before_its_start(dial):
    nats = {"type": "operator", "version": 2, "signing_keys": [SIGNER.public]}
    early = OPERATOR.issue(OPERATOR.public, nats, name="O", nbf=int(time.time()) + 3600)
    trust = f'operator: ["{early}", "{operator_jwt(LASTING)}"]\nresolver: MEMORY\nsystem_account: {SYSTEM.public}\n'
    async with running_server(ServerKind.NATSFLEET, config=trust + ACCOUNTS) as server:
        await expect_rejected(server, dial, user_jwt(USER, APP))
        await connect_as(server, dial, user_jwt(USER, OTHER))
