"""The /why endpoints, which explain permission and delivery decisions under the current configuration."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any

from tests.kit.clusters import clustered_pair, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server

OURS = ServerKind.NATSFLEET
ACCOUNTS = """
accounts {
  A {
    users: [{user: a, password: p, permissions: {publish: {allow: "orders.>", deny: "orders.secret"}}}]
    exports: [{stream: "orders.>"}, {service: "price"}]
    mappings: {"orders.old": "orders.new"}
  }
  B {
    users: [{user: b, password: p}]
    imports: [{stream: {account: A, subject: "orders.>"}}, {service: {account: A, subject: "price"}}]
  }
}
"""


async def test_permission_reports_deciding_rule() -> None:
    async with running_server(OURS, monitoring=True, config=ACCOUNTS) as server:

        async def explain(query: str) -> Any:
            return (await get(server, f"/why/permission?{query}")).json()

        denied = await explain("user=a&subject=orders.secret&op=pub")
        assert denied["allowed"] is False
        assert denied["sentence"] == (
            'User a of account A may not publish to orders.secret: the publish deny list has "orders.secret".'
        )
        mapped = await explain("user=a&subject=orders.old&op=pub")
        assert [case["subject"] for case in mapped["cases"]] == ["orders.new"]
        assert (await explain("user=b&subject=anything&op=sub"))["allowed"] is True
        unknown = await get(server, "/why/permission?user=nobody&subject=a&op=pub")
        assert (unknown.status, unknown.text) == (400, 'there is no user "nobody"')


async def test_delivery_includes_importing_accounts() -> None:
    async with (
        running_server(OURS, monitoring=True, config=ACCOUNTS) as server,
        raw_client(server) as owner,
        raw_client(server) as importer,
    ):
        await owner.connect(user="a", **{"pass": "p"})
        await importer.connect(user="b", **{"pass": "p"})
        await owner.subscribe("orders.*", sid="1", queue="work")
        await owner.subscribe("price", sid="2")
        await importer.subscribe("orders.new", sid="1")
        await owner.ping_pong()
        await importer.ping_pong()
        result = (await get(server, "/why/delivery?account=A&subject=orders.old")).json()
        (case,) = result["cases"]
        assert (case["subject"], case["percent"]) == ("orders.new", 100)
        receivers = {(entry["account"], entry["subscription"], entry.get("queue")) for entry in case["receivers"]}
        assert receivers == {("A", "orders.*", "work"), ("B", "orders.new", None)}
        service = (await get(server, "/why/delivery?account=B&subject=price")).json()
        (request,) = service["cases"][0]["requests"]
        assert (request["account"], len(request["cases"][0]["receivers"])) == ("A", 1)


async def test_delivery_includes_the_clients_of_all_routers() -> None:
    config = ACCOUNTS + "fleet { routers: 3 }"
    async with running_server(OURS, monitoring=True, config=config) as server, AsyncExitStack() as stack:
        for _ in range(24):
            client = await stack.enter_async_context(raw_client(server))
            await client.connect(user="a", **{"pass": "p"})
            await client.subscribe("price", sid="1")
            await client.subscribe("price", sid="2", queue="work")
            await client.ping_pong()

        async def says(account: str, ending: str) -> bool:
            sentence = (await get(server, f"/why/delivery?account={account}&subject=price")).json()["sentence"]
            return bool(sentence.endswith(ending))

        receivers = "goes to 24 subscriptions here, one of 24 members of queue group work."
        await eventually(lambda: says("A", f"in account A {receivers}"))
        assert await says("B", f"on price, which there {receivers}")


async def test_delivery_includes_remote_subscribers() -> None:
    async with (
        clustered_pair((OURS, OURS), monitoring=True) as (seed, joiner),
        raw_client(seed) as publisher,
        raw_client(joiner) as subscriber,
    ):
        await publisher.connect()
        await subscriber.connect()
        await subscriber.subscribe("orders.*", sid="1")
        await wait_for_delivery(publisher, subscriber, "ready")
        result = (await get(seed, "/why/delivery?subject=orders.new")).json()
        (route,) = result["cases"][0]["receivers"]
        assert route["hop"] == "route"
        assert result["sentence"].startswith("A message on orders.new in account $G goes to ")
        assert result["sentence"].endswith(" over a route.")
        assert [entry["subscription"] for entry in route["there"]] == ["orders.*"]
