"""What connected clients see of reloads and signals, where nats-server 2.15.1 differs."""

import signal
from pathlib import Path

from tests.conformance.leafnodes.test_reload import reload
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.jwts import Issuer
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, running_server
from tests.kit.tenants import credentials, full_resolver, log_in_to_system, push

OURS = ServerKind.NATSFLEET


async def test_reload_tells_clients_their_new_max_payload(login, dial):
    accounts = """accounts {
        A { users: [{user: a, password: a}] }
        B { users: [{user: b, password: b}], limits { max_payload: 500 } }
    }
    no_auth_user: a
    """
    async with running_server(OURS, config=accounts + "max_payload: 1000") as server:
        told, old = await login(server, protocol=1), await login(server, protocol=0)
        limited = await login(server, protocol=1, user="b", **{"pass": "b"})
        await reload(server, accounts + "max_payload: 50000")
        await told.expect_info(max_payload=50000)
        await reload(server, accounts.replace("500", "600") + "max_payload: 50000")
        await limited.expect_info(max_payload=600)
        for client in (told, old, limited):
            await client.ping_pong()


async def test_reload_tells_anonymous_clients_the_new_max_payload(login):
    async with running_server(OURS, config="max_payload: 1000") as server:
        client = await login(server, protocol=1)
        await reload(server, "max_payload: 100")
        await client.expect_info(max_payload=100)


async def test_account_update_tells_clients_the_new_max_payload(dial):
    account, limits = Issuer("account"), {"conn": -1, "subs": -1, "data": -1}
    async with running_server(OURS, config=full_resolver({})) as server:
        system = await log_in_to_system(await dial(server))
        await push(system, account, limits=limits | {"payload": 100})
        client = await dial(server)
        await client.connect(**credentials(client.info["nonce"], account), protocol=1)
        await push(system, account, limits=limits | {"payload": 200})
        await client.expect_info(max_payload=200)


async def test_account_that_a_reload_adds_can_use_its_service_import(login):
    exporter = "A { users: [{user: a, password: a}], exports: [{ service: help }] }"
    importer = "B { users: [{user: b, password: b}], imports: [{ service: { account: A, subject: help } }] }"
    async with running_server(OURS, config=f"accounts {{ {exporter} }}") as server:
        service = await login(server, user="a", **{"pass": "a"})
        await service.subscribe("help")
        await reload(server, f"accounts {{ {exporter}, {importer} }}")
        requester = await login(server, user="b", **{"pass": "b"})
        await requester.subscribe("answer")
        await requester.publish("help", reply="answer")
        await service.publish((await service.expect_message()).reply, b"!")
        assert (await requester.expect_message()).payload == b"!"


async def test_stream_stops_storing_when_a_reload_removes_its_import(login):
    def config(imports):
        return f"""{JETSTREAM}accounts {{
            A {{ users: [{{user: a, password: a}}], exports: [{{ stream: news }}] }}
            B {{ users: [{{user: b, password: b}}], jetstream: enabled, imports: [{imports}] }}
        }}"""

    async with (
        running_server(OURS, config=config("{ stream: { account: A, subject: news } }")) as server,
        jetstream_client(server, "b") as js,
    ):
        await js.create_stream("S", subjects=["news"])
        publisher = await login(server, user="a", **{"pass": "a"})
        await publisher.publish("news")
        await publisher.ping_pong()
        await reload(server, config(""))
        await publisher.publish("news")
        await publisher.ping_pong()
        assert (await js.publish("news", b""))["seq"] == 2


async def test_reload_of_feature_flags():
    async with running_server(OURS, config=JETSTREAM, monitoring=True) as server, jetstream_client(server) as js:
        refusal = await reload(server, JETSTREAM + "feature_flags { js_ack_fc_v2: true }")
        assert "config reload not supported for feature_flags js_ack_fc_v2: old=false, new=true" in refusal
        log = await reload(server, JETSTREAM + "feature_flags { js_api_reply_v2: true }")
        assert "Reloaded: feature_flags js_api_reply_v2 = true" in log
        assert (await get(server, "/varz")).json()["feature_flags"]["js_api_reply_v2"] is True
        async with jetstream_client(server) as origin:
            await origin.client.subscribe("$JS.far.API.CONSUMER.>", sid="far")
            await js.create_stream("M", subjects=[], mirror={"name": "ORIGIN", "external": {"api": "$JS.far.API"}})
            assert ".ORIGIN." in (await origin.client.expect_message()).reply


async def test_sigterm_does_not_cut_lame_duck_mode_short_and_requests_are_answered(login):
    config = """lame_duck_duration: "30s", lame_duck_grace_period: "20s"
        accounts { $SYS { users: [{user: sys, password: sys}] } }"""
    async with running_server(OURS, config=config) as server:
        client = await login(server, protocol=1, user="sys", **{"pass": "sys"})
        # The pause makes both signals pending at once, as on a busy machine.
        server.signal(signal.SIGSTOP)
        await eventually(lambda: "T (stopped)" in Path(f"/proc/{server.pid}/status").read_text())
        for signum in (signal.SIGUSR2, signal.SIGTERM, signal.SIGCONT):
            server.signal(signum)
        await client.expect_info(ldm=True)
        await eventually(lambda: 'Trapped "terminated" signal' in server.log_text())
        await client.subscribe("answer")
        await client.send(b"PUB $SYS.REQ.SERVER.PING.IDZ answer 0\r\n\r\n")
        assert (await client.expect_message()).json()["id"] == client.info["server_id"]
        server.signal(signal.SIGINT)


async def test_monitoring_pages_list_each_match_once(login):
    config = "authorization { users: [{user: a, password: a}, {user: b, password: b}] }"
    async with running_server(OURS, config=config, monitoring=True) as server:
        for name in "aaaab":
            client = await login(server, user=name, **{"pass": name})
            for sid in "123":
                await client.subscribe(f"paged.{name}", sid=sid)

        async def read(path, offsets):
            return [(await get(server, f"{path}&offset={offset}")).json() for offset in offsets]

        pages = await read("/connz?user=a&sort=subs&limit=1", range(4))
        assert len({page["connections"][0]["cid"] for page in pages}) == 4
        assert {page["total"] for page in pages} == {4}
        assert (await get(server, "/connz?acc=$G&filter_subject=paged.b")).json()["total"] == 1
        pages = await read("/subsz?subs=1&test=paged.a&limit=2", range(0, 12, 2))
        assert len({(row["cid"], row["sid"]) for page in pages for row in page["subscriptions_list"]}) == 12
