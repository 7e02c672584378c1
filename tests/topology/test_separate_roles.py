"""Separately started roles connect to each other in any start order and after any restart."""

import asyncio
import json

import nats
import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.topology.layouts import Operator
from tests.topology.scenarios import pull
from tests.topology.sites import WAIT_S, Site, run_at

ROLES = ["router", "jetstream_node", "resolver", "monitor"]
TOKEN = "a-token-of-sufficient-length"


def role_link(fleet, transport):
    return {
        "default": "",
        "unix": f'fleet {{ role_link {{ address: "unix:{fleet.folder}/s" }} }}\n',
        "tcp": f'fleet {{ role_link {{ address: "127.0.0.1:{free_ports(1)[0]}", token: "{TOKEN}" }} }}\n',
    }[transport]


async def push_account(server, operator):
    async with await nats.connect(f"nats://127.0.0.1:{server.client_port}", **operator.login(operator.system)) as nc:

        async def try_update():
            try:
                return await nc.request("$SYS.REQ.CLAIMS.UPDATE", operator.app_jwt.encode(), WAIT_S)
            except nats.errors.NoRespondersError:
                return None

        assert json.loads((await eventually(try_update, within_s=WAIT_S)).data)["data"]["code"] == 200


async def wait_for_health(monitor, status):
    async def has_status():
        return (await get(monitor, "/healthz")).status == status

    await eventually(has_status, within_s=WAIT_S, what=f"/healthz to answer {status}")


@pytest.mark.parametrize(
    ("transport", "order"), [("default", ROLES), ("unix", ROLES[::-1]), ("tcp", ROLES[1:] + ROLES[:1])]
)
def test_roles_reconnect_after_each_one_restarts(fleet, transport, order):
    operator = Operator(fleet.folder)
    config = operator.config("n1", preload_app=False) + fleet.jetstream("n1") + role_link(fleet, transport)
    fleet.start_roles(order, config + f'http: "127.0.0.1:{free_ports(1)[0]}"')
    asyncio.run(push_account(fleet["router"], operator))
    for done, role in enumerate([None, *order], 1):
        if role:
            fleet.restart(role)
        trio.run(wait_for_health, fleet["monitor"], 200)
        run_at(Site(fleet["router"], login=operator.login(operator.app)), pull)
        assert trio.run(get, fleet["monitor"], "/jsz").json()["consumers"] == done


async def test_role_waits_for_router_and_healthz_reports_missing_role(fleet):
    fleet.start_roles(
        ["router", "jetstream_node", "monitor"], fleet.jetstream("n1") + f'http: "127.0.0.1:{free_ports(1)[0]}"'
    )
    await wait_for_health(fleet["monitor"], 200)
    for role in ("jetstream_node", "router"):
        fleet.kill(role)
        await wait_for_health(fleet["monitor"], 503)
    fleet.restart("jetstream_node")
    await eventually(lambda: "Waiting for the router" in fleet.servers["jetstream_node"].log_text())
    fleet.restart("router")
    await wait_for_health(fleet["monitor"], 200)


async def test_role_with_wrong_token_is_rejected(fleet):
    config = fleet.jetstream("n1") + role_link(fleet, "tcp")
    fleet.start_roles(["router"], config)
    fleet.start_roles(["jetstream_node"], config.replace(TOKEN, TOKEN.upper()))
    for server in fleet.servers.values():
        await eventually(lambda server=server: "token" in server.log_text().rpartition("[WRN]")[2])
    async with jetstream_client(fleet["router"]) as js:
        assert not await js.is_available()


async def test_router_reload_reaches_jetstream_role(fleet):
    config = fleet.jetstream("n1") + "accounts { A { users: [{user: a, password: a}] } }"
    fleet.start_roles(["router", "jetstream_node"], config)
    await eventually(lambda: "Connected to the router" in fleet.servers["jetstream_node"].log_text())
    async with jetstream_client(fleet["router"], "a") as js:
        enabled = config.replace("A {", "A { jetstream: enabled,")
        fleet.servers["jetstream_node"].write_config(enabled)
        fleet.reload("router", enabled)
        await js.create_stream_when_ready("S")
