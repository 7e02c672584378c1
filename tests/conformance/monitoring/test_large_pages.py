"""Monitoring pages with more connections and accounts than one step of the control plane handles."""

from __future__ import annotations

import json

from natsfleet.router.monitoring.connection_endpoints import SUBSCRIPTIONS_PER_STEP
from natsfleet.shared.process.steps import STEP_SIZE
from tests.kit.servers import running_server
from tests.kit.system_client import system_client

COUNT = STEP_SIZE + 20
CONFIG = (
    "system_account: SYS\naccounts {\n SYS { users: [{user: sys, password: sys}] }\n"
    + "".join(f" A{number} {{ users: [{{user: u{number}, password: p}}] }}\n" for number in range(COUNT))
    + "}\n"
)
PING = "$SYS.REQ.SERVER.PING"


async def test_pages_are_complete_and_every_request_gets_its_own(server_kind, login):
    async with running_server(server_kind, config=CONFIG) as server, system_client(server) as system:
        clients = [await login(server, user=f"u{number}", **{"pass": "p"}) for number in range(COUNT)]
        for sid in range(200):
            await clients[-1].send(b"SUB last.%d %d\r\n" % (sid, sid))
        await clients[-1].ping_pong()

        page = (await system.request(f"{PING}.CONNZ", b'{"sort":"subs","auth":true}'))["data"]
        assert (page["total"], page["connections"][0]["account"]) == (COUNT + 1, f"A{COUNT - 1}")
        page = (await system.request(f"{PING}.SUBSZ", b'{"subscriptions":true,"test":"last.7"}'))["data"]
        assert [each["account"] for each in page["subscriptions_list"]] == [f"A{COUNT - 1}"]
        page = (await system.request("$SYS.REQ.ACCOUNT.PING.STATZ"))["data"]
        assert {f"A{number}" for number in range(COUNT)} <= {each["acc"] for each in page["account_statz"]}

        # More requests than may wait for their turn.
        bodies = [b'{"user":"u%d","auth":true}' % number for number in range(80)]
        replies = {await system.send(f"{PING}.CONNZ", body): f"u{number}" for number, body in enumerate(bodies)}
        while replies:
            response = await system.next_message()
            listed = json.loads(response.payload)["data"]["connections"]
            assert [each["authorized_user"] for each in listed] == [replies.pop(response.subject)]


async def test_connz_lists_every_subscription_across_steps(server_kind, login):
    counts = [SUBSCRIPTIONS_PER_STEP // 2, SUBSCRIPTIONS_PER_STEP + 1, 3, SUBSCRIPTIONS_PER_STEP]
    expected = [{f"s.{number}.{sid}" for sid in range(count)} for number, count in enumerate(counts)]
    async with running_server(server_kind, config=CONFIG) as server, system_client(server) as system:
        for subjects in expected:
            client = await login(server, user="u0", **{"pass": "p"})
            await client.send("".join(f"SUB {each} {sid}\r\n" for sid, each in enumerate(subjects)).encode())
            await client.ping_pong()
        page = (await system.request(f"{PING}.CONNZ", b'{"acc":"A0","subscriptions":true}'))["data"]
        assert [sorted(each["subscriptions_list"]) for each in page["connections"]] == list(map(sorted, expected))
