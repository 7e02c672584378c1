"""System account requests and events across a mixed natsfleet and nats-server cluster."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from tests.kit.clusters import PAIRS, cluster_config, clustered_pair, connected_client, pair_name
from tests.kit.eventually import eventually
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import SystemClient, system_client

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
CONFIG = """
accounts {
  APP { users: [ { user: app, password: app } ] }
  SYS { users: [ { user: sys, password: sys } ] }
}
system_account: SYS
"""
JOIN_S = 15.0


async def request_many(system: SystemClient, subject: str, body: bytes = b"", *, number: int = 2) -> list[Any]:
    """Send a request and return the first `number` responses."""
    reply = await system.send(subject, body)
    return [(await system.next_message(reply)).json() for _ in range(number)]


@asynccontextmanager
async def monitored_pair(kinds: Kinds) -> AsyncIterator[tuple[Server, Server, SystemClient, str]]:
    """Yield two routed servers, a system client on the first, and the ID of the second."""
    async with clustered_pair(kinds, config=CONFIG) as (seed, joiner), system_client(seed) as system:
        ids: set[str] = set()

        async def both_answer() -> bool:
            await system.send("$SYS.REQ.SERVER.PING.IDZ")
            with trio.move_on_after(0.2):
                while True:
                    ids.add((await system.next_message(within_s=5)).json()["id"])
            return len(ids) == 2

        await eventually(both_answer, within_s=JOIN_S, what="responses from both servers")
        [other] = ids - {system.server_id}
        # Discard late responses to the requests above.
        for server_id in ids:
            await system.request(f"$SYS.REQ.SERVER.{server_id}.IDZ")
        yield seed, joiner, system, other


@pairs
async def test_all_servers_answer_ping(kinds: Kinds) -> None:
    async with (
        monitored_pair(kinds) as (_, joiner, system, other),
        connected_client(joiner, user="app", **{"pass": "app"}) as client,
    ):
        for name in ("STATSZ", "VARZ", "CONNZ", "SUBSZ", "ROUTEZ", "LEAFZ", "GATEWAYZ", "ACCOUNTZ", "JSZ", "HEALTHZ"):
            responses = await request_many(system, f"$SYS.REQ.SERVER.PING.{name}")
            assert {response["server"]["id"] for response in responses} == {system.server_id, other}, name
            assert {response["server"]["cluster"] for response in responses} == {"C"}
        for subject in ("$SYS.REQ.SERVER.PING", "$SYS.REQ.ACCOUNT.SYS.INFO", "$SYS.REQ.ACCOUNT.PING.STATZ"):
            responses = await request_many(system, subject)
            assert {response["server"]["id"] for response in responses} == {system.server_id, other}, subject
        responses = await request_many(system, "$SYS.REQ.ACCOUNT.APP.CONNZ")
        rows = {response["server"]["id"]: response["data"]["connections"] for response in responses}
        assert [row["cid"] for row in rows[other]] == [client.info["client_id"]] and rows[system.server_id] == []


@pairs
async def test_select_server_by_id_or_filter(kinds: Kinds) -> None:
    async with monitored_pair(kinds) as (_, _, system, other):
        for server_id in (system.server_id, other):
            [response] = await request_many(system, f"$SYS.REQ.SERVER.{server_id}.VARZ", number=1)
            assert response["data"]["server_id"] == server_id
        body = f'{{"server_name":"{other}","exact_match":true}}'.encode()
        reply = await system.send("$SYS.REQ.SERVER.PING.VARZ", body)
        assert (await system.next_message(reply)).json()["server"]["id"] == other
        await system.expect_no_message(reply)
        [response] = await request_many(system, f"$SYS.REQ.SERVER.{other}.IDZ", number=1)
        assert response["id"] == other


@pairs
async def test_active_servers_count(kinds: Kinds) -> None:
    async with monitored_pair(kinds) as (_, _, system, _):

        async def both_know() -> bool:
            responses = await request_many(system, "$SYS.REQ.SERVER.PING")
            return [response["statsz"]["active_servers"] for response in responses] == [2, 2]

        await eventually(both_know, within_s=JOIN_S)


@pairs
async def test_events_cross_route(kinds: Kinds) -> None:
    async with monitored_pair(kinds) as (_, joiner, system, other):
        # A heartbeat can arrive at any time, so `subscribe` could receive one instead of its PONG.
        await system.client.send(
            b"SUB $SYS.ACCOUNT.APP.> 1\r\nSUB $SYS.SERVER.*.STATSZ 2\r\nSUB $SYS.SERVER.*.CLIENT.AUTH.ERR 3\r\n"
        )

        # A round trip over the same route ensures that the subscriptions have propagated.
        await request_many(system, f"$SYS.REQ.SERVER.{other}.IDZ", number=1)
        async with connected_client(joiner, user="app", **{"pass": "app"}, name="far") as client:
            connect = (await system.next_message("$SYS.ACCOUNT.APP.CONNECT")).json()
            assert (connect["server"]["id"], connect["client"]["name"]) == (other, "far")
            assert connect["client"]["id"] == client.info["client_id"]
        assert (await system.next_message("$SYS.ACCOUNT.APP.DISCONNECT")).json()["server"]["id"] == other
        assert (await system.next_message(f"$SYS.SERVER.{other}.STATSZ", within_s=15)).json()["server"]["id"] == other


@pairs
async def test_shutdown_event_updates_active_servers(kinds: Kinds) -> None:
    async with monitored_pair(kinds) as (_, joiner, system, other):
        await system.subscribe("$SYS.SERVER.*.SHUTDOWN")
        # A round trip over the same route ensures that the subscription has propagated.
        await request_many(system, f"$SYS.REQ.SERVER.{other}.IDZ", number=1)
        joiner.signal(signal.SIGTERM)
        message = await system.next_message("SHUTDOWN")
        assert message.subject == f"$SYS.SERVER.{other}.SHUTDOWN" and message.json()["id"] == other

        async def alone() -> bool:
            [response] = await request_many(system, "$SYS.REQ.SERVER.PING", number=1)
            return bool(response["statsz"]["active_servers"] == 1)

        await eventually(alone)


@pairs
async def test_unauthenticated_client_events_reach_cluster(kinds: Kinds) -> None:
    """Without authentication, the engine accepts clients without involving the control plane."""
    watched_config = "accounts { $SYS { users: [ { user: sys, password: sys } ] } }\n"
    async with running_server(kinds[0], config=cluster_config() + watched_config) as seed:
        joined = cluster_config(routes=(seed.port("cluster"),))
        async with running_server(kinds[1], config=joined) as joiner, system_client(seed) as system:
            await system.subscribe("$SYS.ACCOUNT.$G.CONNECT", "$SYS.ACCOUNT.$G.DISCONNECT", "$SYS.SERVER.ACCOUNT.>")

            async def both_are_known() -> bool:
                [response] = await request_many(system, f"$SYS.REQ.SERVER.{system.server_id}.STATSZ", number=1)
                return bool(response["statsz"]["active_servers"] == 2)

            await eventually(both_are_known, within_s=JOIN_S)
            async with connected_client(joiner) as probe:
                other = probe.info["server_id"]
            await system.request_with_retry(f"$SYS.REQ.SERVER.{other}.IDZ")
            async with connected_client(joiner, name="anybody", lang="raw", version="1") as client:
                cid = client.info["client_id"]
                while True:
                    connect = (await system.next_message("$SYS.ACCOUNT.$G.CONNECT")).json()
                    if connect["client"]["id"] == cid:
                        break
            assert connect["server"]["id"] == other
            assert [key for key in connect["client"] if key != "start"] == [
                "host",
                "id",
                "acc",
                "name",
                "lang",
                "ver",
                "name_tag",
                "kind",
                "client_type",
            ]
            while True:
                disconnect = (await system.next_message("$SYS.ACCOUNT.$G.DISCONNECT")).json()
                if disconnect["client"]["id"] == cid:
                    break
            assert (disconnect["client"]["name"], disconnect["reason"]) == ("anybody", "Client Closed")
