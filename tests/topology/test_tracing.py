"""Message traces and API audit, in detail and between natsfleet and nats-server."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack, suppress

import nats
import pytest

from tests.kit import jwts
from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block
from tests.kit.servers import ServerKind
from tests.topology.layouts import Operator, remotes
from tests.topology.sites import WAIT_S, Site, run_at
from tests.topology.tracing_scenarios import TRACE_ONLY, collect, probe, steps, trace

OURS, REAL = ServerKind.NATSFLEET, ServerKind.NATS_SERVER
SAMPLED = {"traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"}
FORGED = {"Natsfleet-Requester": '{"acc":"APP","user":"forged"}'}
ACCOUNTS = """
accounts {
  APP {
    jetstream: enabled, msg_trace: traces
    users: [
      {user: app, password: app}
      {user: limited, password: limited, permissions: {publish: {deny: secret}, subscribe: {deny: a.hidden}}}
    ]
    exports: [{service: "$JS.API.>"}, {service: open, allow_trace: true}, {service: closed}, {stream: "feed.*"}]
  }
  GUEST {
    jetstream: enabled, users: [{user: guest, password: guest}], msg_trace: {dest: traces, sampling: "50%"}
    imports: [
      {service: {account: APP, subject: "$JS.API.>"}, to: "APP.API.>", share: true}
      {service: {account: APP, subject: open}}
      {service: {account: APP, subject: closed}}
      {stream: {account: APP, subject: feed.open}, allow_trace: true}
      {stream: {account: APP, subject: feed.closed}}
    ]
  }
  SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS
"""


def run(scenario):
    """Run a scenario with a function that connects to a server as a user."""

    async def main():
        async with AsyncExitStack() as stack:

            async def connect(server, user="app", **options):
                url = f"nats://{user}:{user}@{server.host}:{server.client_port}"
                connection = await nats.connect(url, name=user, connect_timeout=WAIT_S, **options)
                stack.push_async_callback(connection.close)
                return connection

            await scenario(connect)

    asyncio.run(main())


async def subscribe(connection, subject):
    subscription = await connection.subscribe(subject)
    # nats-py may send the first PING ahead of a buffered SUB.
    await connection.flush(WAIT_S)
    await connection.flush(WAIT_S)
    return subscription


def stable(found):
    return [{key: value for key, value in step.items() if key not in ("type", "ts", "cid")} for step in found]


def receivers(events):
    return [step for step in steps(events, "eg") if "sub" in step]


@pytest.fixture(scope="module", params=ServerKind, ids=lambda kind: kind.value)
def node(request, tmp_path_factory):
    with deployment(request.param, tmp_path_factory.mktemp("tracing")) as fleet:
        fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
        yield fleet["n1"]


@pytest.mark.parametrize("mode", [{}, TRACE_ONLY], ids=["delivered", "trace_only"])
@pytest.mark.parametrize(
    ("config", "headers", "expected"),
    [
        ({"subject_transform": {"dest": "t.>"}, "subjects": ["m"]}, {}, {"subject": "t.m"}),
        ({"retention": "interest"}, {}, {"subject": "m", "nointerest": True}),
        ({}, {"Nats-Msg-Id": "a"}, {"error": "msgid is duplicate"}),
        ({}, {"Nats-Expected-Last-Sequence": "7"}, {"error": "last sequence mismatch: 7 vs 1"}),
        ({}, {"Nats-Expected-Last-Subject-Sequence": "7"}, {"error": "last sequence by subject mismatch: 7 vs 1"}),
        ({}, {"Nats-Expected-Last-Msg-Id": "b"}, {"error": 'last msgid mismatch: "b" vs "a"'}),
        ({}, {"Nats-Rollup": "all"}, {"error": "rollup not permitted"}),
        ({}, {"Nats-TTL": "5s"}, {"error": "message TTL disabled"}),
        ({}, {"Nats-Incr": "+1"}, {"error": "message counters is disabled (10168)"}),
        ({"max_msg_size": 40}, {}, {"error": "maximum payload exceeded"}),
    ],
)
def test_stream_reports_its_verdict(node, mode, config, headers, expected):
    async def scenario(session):
        await session.api("STREAM.CREATE.S", **{"name": "S", "subjects": ["m"], "storage": "memory", **config})
        try:
            await session.js.publish("m", headers={"Nats-Msg-Id": "a"})
            events = await trace(session.nc, await session.nc.subscribe("events"), "m", headers | mode)
            assert stable(steps(events, "js")) == [{"stream": "S", **expected}]
            last_seq = (await session.api("STREAM.INFO.S"))["state"]["last_seq"]
            assert last_seq == (1 if mode or "error" in expected else 2)
        finally:
            await session.api("STREAM.DELETE.S")

    run_at(Site(node), scenario)


def test_importing_stream_is_shown_only_if_allowed(node):
    async def scenario(connect):
        app, js = await connect(node), (await connect(node, "guest")).jetstream(timeout=WAIT_S)
        await js.add_stream(name="FEED", subjects=["feed.*"])
        inbox = await app.subscribe("events")
        for mode in (TRACE_ONLY, {}):
            for subject, streams in (("feed.closed", []), ("feed.open", ["FEED"])):
                events = await trace(app, inbox, subject, mode)
                assert stable(steps(events, "se")) == [{"acc": "GUEST", "to": subject}]
                assert [step["stream"] for step in steps(events, "js")] == streams
        assert (await js.stream_info("FEED")).state.messages == 2

    run(scenario)


def test_trace_says_why_a_message_was_not_delivered(node):
    async def scenario(connect):
        limited, app = await connect(node, "limited"), await connect(node, no_echo=True)
        await subscribe(limited, "a.*")
        await subscribe(app, "a.*")
        inbox = await subscribe(limited, "events")
        (ingress,) = steps(await trace(limited, inbox, "secret", {}), "in")
        assert ingress["error"] == 'Permissions Violation for Publish to "secret"'
        assert {step["name"]: step["error"] for step in steps(await trace(app, inbox, "a.hidden", {}), "eg")} == {
            "app": "Not delivered because of no echo",
            "limited": "Not delivered because subscription denies this subject",
        }

    run(scenario)


def test_trace_only_message_has_no_effect(node):
    async def scenario(session):
        await session.stream()
        subject = f"$JS.API.STREAM.DELETE.{session.name}"
        events = await trace(session.nc, await session.nc.subscribe("events"), subject, TRACE_ONLY, payload=b"")
        assert stable(events[""]["events"][1:]) == [{"acc": "SYS", "from": subject, "to": subject}]
        for invalid in ("a.*", "a b"):
            await session.nc.publish(session.subject, headers={"Nats-Trace-Dest": invalid, **TRACE_ONLY})
        assert await session.fill([b"first"]) == [1]

    run_at(Site(node), scenario)


def test_account_traces_a_sample(node):
    async def scenario(connect):
        guest = await connect(node, "guest")
        inbox, messages = await guest.subscribe("traces"), await guest.subscribe("work")
        for _ in range(100):
            await guest.publish("work", headers=SAMPLED)
        await guest.publish("last", headers={"Nats-Trace-Dest": "traces"})
        traced = sum([(await messages.next_msg(WAIT_S)).headers == SAMPLED for _ in range(100)])
        assert 0 < traced < 100
        subjects = [steps(await collect(inbox), "in")[0]["subj"] for _ in range(traced + 1)]
        assert subjects == ["work"] * traced + ["last"]

    run(scenario)


@pytest.mark.parametrize("kind", ServerKind, ids=lambda kind: kind.value)
def test_account_jwt_sets_the_destination(kind, tmp_path):
    operator = Operator(tmp_path)
    operator.app_jwt = jwts.account_jwt(operator.app, operator.key, trace={"dest": "traces"})

    async def scenario(connect):
        app = await connect(fleet["n1"], **operator.login(operator.app))
        inbox = await app.subscribe("traces")
        await app.publish("work", headers=SAMPLED)
        assert steps(await collect(inbox), "in")[0]["acc"] == operator.app.public

    with deployment(kind, tmp_path) as fleet:
        fleet.start("n1", operator.config("n1"))
        run(scenario)


def test_reload_changes_the_destination(tmp_path):
    async def scenario(connect):
        app = await connect(fleet["n1"])
        inbox = await app.subscribe("moved")
        fleet.reload("n1", "server_name: n1\n" + ACCOUNTS.replace("msg_trace: traces", "trace_dest: moved"))

        async def is_traced():
            await app.publish("work", headers=SAMPLED)
            return inbox.pending_msgs

        await eventually(is_traced, within_s=WAIT_S)

    with deployment(OURS, tmp_path) as fleet:
        fleet.start("n1", ACCOUNTS)
        run(scenario)


@pytest.mark.parametrize(
    ("user", "api", "accounts"),
    [("app", "$JS.API", {"acc": "APP"}), ("guest", "APP.API", {"acc": "GUEST", "svc": "APP"})],
)
def test_advisories_and_system_account_name_the_client(node, user, api, accounts):
    async def scenario(connect):
        app, client = await connect(node), await connect(node, user)
        await app.jetstream(timeout=WAIT_S).add_stream(name=user)
        requests = await subscribe(await connect(node, "sys"), "$JS.API.>")
        advisories = await subscribe(app, "$JS.EVENT.ADVISORY.>")
        await subscribe(app, "chunks")
        await client.request(f"{api}.STREAM.SNAPSHOT.{user}", b'{"deliver_subject": "chunks"}', WAIT_S)
        restore = {"config": {"name": f"{user}2", "storage": "file"}, "state": {}}
        await client.request(f"{api}.STREAM.RESTORE.{user}2", json.dumps(restore).encode(), WAIT_S)
        named = {"request": json.loads((await requests.next_msg(WAIT_S)).headers["Nats-Request-Info"])}
        while not named.keys() >= {"api_audit", "snapshot_create", "snapshot_complete", "restore_create"}:
            advisory = json.loads((await advisories.next_msg(WAIT_S)).data)
            if advisory.get("client", {}).get("id") == client.client_id:
                named[advisory["type"].rpartition(".")[2]] = advisory["client"]
        for identity in named.values():
            assert identity.pop("start") and identity.pop("rtt") and identity.pop("ver")
            assert identity == accounts | {
                "host": "127.0.0.1",
                "id": client.client_id,
                "user": user,
                "name": user,
                "lang": "python3",
                "server": "n1",
                "kind": "Client",
                "client_type": "nats",
            }

    run(scenario)


def route(a, *others):
    return [f'cluster {{ name: C, listen: "{own}", routes: ["nats://{a}"] }}\n' for own in (a, *others)]


def gateway(a, b):
    return [
        f'gateway {{ name: A, listen: "{a}" }}\n',
        f'gateway {{ name: B, listen: "{b}", gateways: [{{name: A, url: "nats://{a}"}}] }}\n',
    ]


def leafnode(a, _):
    return [f'leafnodes {{ listen: "{a}" }}\n', remotes(a)]


@pytest.mark.parametrize(
    ("link", "kind", "ours_first"), [(route, 1, True), (gateway, 2, True), (leafnode, 4, True), (leafnode, 4, False)]
)
def test_trace_crosses_to_and_from_nats_server(tmp_path, link, kind, ours_first):
    async def cross(connect, near, far, names):
        app, guest, receiver = await connect(near), await connect(near, "guest"), await connect(far)
        messages = await subscribe(receiver, subject := f"to.{names[1]}")
        _, events = await probe(app, subject, receivers)
        assert stable(events[""]["events"][1:]) == [{"kind": kind, "name": names[1], "hop": "1"}]
        assert stable(events["1"]["events"]) == [
            {"kind": kind, "name": names[0], "acc": "APP", "subj": subject},
            {"kind": 0, "name": "app", "sub": subject},
        ]
        inbox = await subscribe(app, "traces")
        await probe(receiver, "traces", lambda events: "1" in events)
        await app.publish(subject, b"delivered", headers=SAMPLED)
        assert (await collect(inbox)).keys() == {"", "1"}
        assert (await messages.next_msg(WAIT_S)).data == b"delivered"

        closed = await subscribe(receiver, "closed")
        await subscribe(receiver, "open")
        inbox, _ = await probe(guest, "open", lambda events: "1" in events and receivers(events))
        assert not steps(await trace(guest, inbox, "closed", {}), "eg")
        assert (await closed.next_msg(WAIT_S)).headers["Nats-Trace-Dest"] == "trace disabled"

    async def scenario(connect):
        await cross(connect, ours["ours"], real["real"], ("ours", "real"))
        await cross(connect, real["real"], ours["ours"], ("real", "ours"))

    with deployment(OURS, tmp_path) as ours, deployment(REAL, tmp_path) as real:
        order = [(ours, "ours"), (real, "real")][:: 1 if ours_first else -1]
        for (fleet, name), config in zip(order, link(*ours.addresses("a", "b").values()), strict=True):
            fleet.start(name, ACCOUNTS.replace("jetstream: enabled,", "") + config)
        run(scenario)


def test_routers_of_a_node_publish_one_event(tmp_path):
    async def scenario(connect):
        clients = [await connect(fleet[name]) for name in ("a", "b") for _ in range(8)]
        for client in clients:
            await subscribe(client, "work")
        for client in clients:
            _, events = await probe(client, "work", lambda events: len(receivers(events)) == len(clients))
            assert events.keys() == {"", "1"}
            assert sorted(step["cid"] for step in receivers(events)) == sorted(each.client_id for each in clients)

    with deployment(OURS, tmp_path) as fleet:
        for name, config in zip("ab", route(*fleet.addresses("a", "b").values()), strict=True):
            fleet.start(name, ACCOUNTS + config + "fleet { routers: 3 }")
        run(scenario)


@pytest.mark.parametrize("peer_is_ours", [True, False])
def test_identity_crosses_a_route_unseen_and_unforged(tmp_path, peer_is_ours):
    async def scenario(connect):
        client, observer = await connect(peers["peer"]), await connect(fleet["a"])
        advisories = await subscribe(observer, "$JS.EVENT.ADVISORY.API")
        requests = await subscribe(observer, "$JS.API.INFO")
        copies = await subscribe(await connect(fleet["a"], "sys"), "$JS.API.>")

        async def is_observed():
            with suppress(TimeoutError, nats.errors.NoRespondersError):
                await client.request("$JS.API.INFO", headers=FORGED)
            return advisories.pending_msgs and requests.pending_msgs and copies.pending_msgs

        await eventually(is_observed, within_s=WAIT_S)
        assert json.loads((await advisories.next_msg()).data)["client"].get("user") == ("app" if peer_is_ours else None)
        assert not (await requests.next_msg()).headers
        assert json.loads((await copies.next_msg()).headers["Nats-Request-Info"])["server"] == "peer"

    with deployment(OURS, tmp_path) as fleet, deployment(OURS if peer_is_ours else REAL, tmp_path) as peers:
        first, second, third = route(*fleet.addresses("a", "b", "peer").values())
        fleet.start("a", ACCOUNTS + first + fleet.jetstream("a"))
        fleet.start("b", ACCOUNTS + second + fleet.jetstream("b"))
        peers.start("peer", ACCOUNTS + third)
        run(scenario)


HIDDEN = "Nats-Trace-Dest: secret\r\nNats-Trace-Hop: 1\r\n\r\n"
MALFORMED_BLOCKS = [
    f"NATS/1.0\r\nNats-Request-Info\r\n{HIDDEN}",
    f"NATS/1.0\r\nNats-Request-Info: a\n{HIDDEN}",
    f"NATS/1.0\r\nNats-Request-Info: a\r\n b\r\n{HIDDEN}",
    f"NATS/1.0 a\r\n{HIDDEN}",
    f"NATS/1.0\r\na\r\n{HIDDEN}",
]


async def test_malformed_headers_start_no_trace_on_a_later_server(fleet):
    """The first server finds no destination, and so checks no permission. Rewriting the block must not reveal one."""
    first, second = route(*fleet.addresses("a", "b").values())
    fleet.start("a", ACCOUNTS + first)
    fleet.start("b", ACCOUNTS + second)
    async with (
        connected_client(fleet["a"], user="guest", headers=True, **{"pass": "guest"}) as guest,
        connected_client(fleet["a"], user="app", headers=True, **{"pass": "app"}) as near,
        connected_client(fleet["b"], user="app", headers=True, **{"pass": "app"}) as service,
        connected_client(fleet["b"], user="app", headers=True, **{"pass": "app"}) as observer,
    ):
        await observer.subscribe("secret")
        await observer.ping_pong()
        await service.subscribe("closed")
        await wait_for_delivery(near, service, "closed")
        for block in MALFORMED_BLOCKS:
            await guest.send(f"HPUB closed {len(block)} {len(block)}\r\n{block}\r\n".encode())
            await service.expect_message()
        # Events are published in order, so this one marks the end.
        marker = header_block("Nats-Trace-Dest: secret")
        await service.send(b"HPUB marker %d %d\r\n%s\r\n" % (len(marker), len(marker), marker))
        assert (await observer.expect_message()).json()["events"][0]["subj"] == "marker"
