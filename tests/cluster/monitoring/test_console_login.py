"""Who may log in to the console, and what the login allows."""

import pytest

from tests.durability.operated import OperatedCluster
from tests.kit import jwts
from tests.kit.console import LOGIN, ConsoleClient, column, load_page
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.topology.layouts import Operator

USERS = "authorization { users: [{user: a, password: a}] }\n"
REMOTE = {"scheme": "https", "host": "nats.example.com"}


async def test_login_is_off_unless_configured_or_published_on_loopback(fleet):
    variable = {"NATSFLEET_PUBLISHED_ON_LOOPBACK": "1"}
    fleet.start("default", "", monitoring=True)
    fleet.start("container", "", monitoring=True, more_environment=variable)
    fleet.start("refusing", "fleet { console { login: false } }", monitoring=True, more_environment=variable)
    statuses = [(await ConsoleClient(fleet[name]).post("login")).status_code for name in fleet.servers]
    assert statuses == [403, 200, 403]
    assert (await ConsoleClient(fleet["container"], host="rebound.example.com").post("login")).status_code == 403


async def test_other_sites_and_requests_without_a_session_get_nothing(fleet):
    fleet.start("n1", LOGIN + fleet.jetstream("n1"), monitoring=True)
    server = fleet["n1"]
    token = (await ConsoleClient(server).log_in()).headers["authorization"]
    for headers in (
        {"origin": "http://evil.example.com"},
        {"origin": "http://127.0.0.1:1"},
        {"sec_fetch_site": "cross-site"},
        {"content_type": "text/plain"},
        {"host": "rebound.example.com", "origin": "http://rebound.example.com"},
        {"x_forwarded_for": "192.0.2.1"},
    ):
        for endpoint in ("login", "request"):
            response = await ConsoleClient(server, authorization=token, **headers).post(endpoint)
            assert response.status_code == 403 and "access-control-allow-origin" not in response.headers, headers
    for method in ("GET", "OPTIONS"):
        page = await get(server, "/ui/request?callback=steal", method=method)
        assert page.status == 405 and "steal" not in page.text and "access-control-allow-origin" not in page.headers
    assert (await ConsoleClient(server).post("request", action="purge", stream="S", confirmed=True)).status_code == 401


@pytest.mark.parametrize(
    ("config", "refused", "accepted"),
    [
        ("", [{}, {"user": "a", "password": "a"}, {"token": "any"}], None),
        (USERS, [{}, {"user": "a", "password": "b"}], {"user": "a", "password": "a"}),
        ("authorization { token: secret }\n", [{"token": "env://HOME"}], {"token": "secret"}),
        (
            "accounts { A { users: [{user: a, password: a}] } }\nno_auth_user: a\n",
            [{}, {"creds": jwts.Issuer("user").seed}],
            {"user": "a", "password": "a"},
        ),
    ],
    ids=["open", "password", "token", "no_auth_user"],
)
async def test_remote_login_over_tls_needs_credentials_that_the_server_checks(fleet, config, refused, accepted):
    fleet.start("n1", f'{LOGIN}{config}https: "127.0.0.1:-1"\n{fleet.tls("n1")}')
    for credentials in refused:
        assert (await ConsoleClient(fleet["n1"], **REMOTE).post("login", **credentials)).status_code == 422, credentials
    console = await (
        ConsoleClient(fleet["n1"], **REMOTE) if accepted else ConsoleClient(fleet["n1"], scheme="https")
    ).log_in(**accepted or {})
    assert "accepted" in (await console.ask("publish", subject="a", confirmed=True))["outcome"]


async def test_credentials_file_logs_in_and_its_source_addresses_apply_to_the_browser(fleet):
    operator, user = Operator(fleet.folder), jwts.Issuer("user")
    fleet.start("n1", f'{LOGIN}{operator.config("n1")}https: "127.0.0.1:-1"\n{fleet.tls("n1")}')
    creds = jwts.format_creds_file(user, jwts.user_jwt(user, operator.app)).replace("\n", "\r\n")
    assert (await ConsoleClient(fleet["n1"], **REMOTE).post("login", creds=creds)).json()[
        "account"
    ] == operator.app.public
    creds = jwts.format_creds_file(user, jwts.user_jwt(user, operator.app, src=["192.0.2.0/24"]))
    assert (
        "does not allow connections from"
        in (await ConsoleClient(fleet["n1"], **REMOTE).post("login", creds=creds)).text
    )
    (path := fleet.folder / "user.creds").write_text(creds)
    assert "holds no nkey seed" in (await ConsoleClient(fleet["n1"], **REMOTE).post("login", creds=str(path))).text


async def test_user_with_a_private_inbox_is_told_to_give_its_prefix(fleet):
    users = 'authorization { users: [{user: a, password: a, permissions: {subscribe: "own.>"}}] }'
    fleet.start("n1", LOGIN + users, monitoring=True)
    assert "choose an inbox prefix" in (await ConsoleClient(fleet["n1"]).post("login", user="a", password="a")).text
    await ConsoleClient(fleet["n1"]).log_in(user="a", password="a", inbox_prefix="own")


async def test_session_ends_with_its_connection(fleet):
    fleet.start("n1", LOGIN + USERS, monitoring=True)
    first, second = [await ConsoleClient(fleet["n1"]).log_in(user="a", password="a") for _ in range(2)]
    await first.post("logout")
    assert "Log in again" in await first.refusal("publish", subject="a", confirmed=True)
    fleet.reload("n1", f"server_name: n1\n{LOGIN}{USERS.replace('password: a', 'password: b')}")

    async def has_ended():
        return (await second.post("request", action="publish", subject="a", confirmed=True)).status_code == 401

    await eventually(has_ended)


async def test_user_reads_and_changes_messages_and_keys(fleet):
    cluster = OperatedCluster(fleet, 1).start(more=LOGIN)
    await cluster.seed()
    console = await ConsoleClient(fleet["n1"]).log_in(user="app", password="app")
    async with cluster.client() as js:
        await js.publish("ORDERS.binary", b"\xff" * 5000)
        await js.create_consumer("ORDERS", "worker")
        await js.create_stream("KV_b", subjects=["$KV.b.>"], max_msgs_per_subject=1)
        assert "confirmation" in await console.refusal("purge", stream="ORDERS")
        assert "not a valid name" in await console.refusal("purge", stream="A\r\nPUB", confirmed=True)
        await console.ask("publish", subject="ORDERS.new", headers="A: b\n", payload="caf\u00e9", confirmed=True)
        await js.wait_for_messages("ORDERS", 22)
        last = await console.ask("read_messages", stream="ORDERS")
        *_, binary, text = last["messages"]
        assert (last["older"], binary["is_binary"], binary["is_cut"]) == (1, True, True)
        assert (text["payload"], text["headers"]) == ("caf\u00e9", ["A: b"])
        assert len((await console.ask("read_messages", stream="ORDERS", subject="*.binary"))["messages"]) == 1

        await console.ask("pause", stream="ORDERS", consumer="worker", minutes="5", confirmed=True)
        assert (await js.api("CONSUMER.INFO.ORDERS.worker"))["paused"]
        await console.ask("pause", stream="ORDERS", consumer="worker", minutes=0, confirmed=True)
        assert not (await js.api("CONSUMER.INFO.ORDERS.worker")).get("paused")
        await console.ask("purge", stream="ORDERS", subject="ORDERS.new", confirmed=True)
        assert (await js.state("ORDERS"))["messages"] == 1

    key = {"stream": "KV_b", "key": "colour", "confirmed": True}
    await console.ask("put_key", revision=0, payload="red", **key)
    assert "exists already" in await console.refusal("put_key", revision=0, payload="lost", **key)
    await console.ask("put_key", revision=1, payload="blue", **key)
    assert "wrong last sequence" in await console.refusal("delete_key", revision=1, **key)
    [entry] = (await console.ask("read_keys", stream="KV_b"))["messages"]
    assert (entry["key"], entry["payload"], entry["seq"]) == ("colour", "blue", 2)
    await console.ask("delete_key", revision=2, **key)
    assert (await console.ask("read_keys", stream="KV_b"))["messages"] == []
    await console.ask("put_key", revision=0, payload="green", **key)
    log = fleet["n1"].log_text()
    assert "asked to purge ORDERS on 'ORDERS.new': 21 message(s) were deleted" in log and "green" not in log


async def test_only_a_system_user_closes_connections_and_drains_nodes(fleet):
    cluster = OperatedCluster(fleet).start(more=LOGIN)
    await cluster.seed(num_replicas=3)
    app, system = [await ConsoleClient(fleet["n1"]).log_in(user=name, password=name) for name in ("app", "sys")]

    async def request_of(label, page, **parameters):
        sections = await load_page(fleet["n1"], page, **parameters)
        actions = [action for section in sections.values() for action in section.get("actions", ())]
        return next(action["request"] for action in actions if action["label"] == label) | {"confirmed": True}

    async def leader():
        return (await load_page(fleet["n1"], "stream", account="APP", stream="ORDERS"))["State"]["items"]["Leader"][
            "text"
        ]

    async with raw_client(fleet["n2"]) as client:
        await client.connect()
        close = await request_of("Close the connection", "connection", server="n2", cid=client.info["client_id"])
        assert "system account" in await app.refusal(**close)
        await client.ping_pong()
        await system.ask(**close)
        await client.expect_closed()
    drained = await leader()
    drain = await request_of("Drain", "server", server=drained)
    assert "system account" in await app.refusal(**drain)
    assert "moved" in (await system.ask(**drain))["outcome"] and await leader() != drained
    await system.ask(**await request_of("Balance leaders", "server", server=drained))
    await system.ask(**await request_of("Move the meta leader", "servers"))
    await app.ask(**await request_of("Move the leader", "stream", account="APP", stream="ORDERS"))
    assert column((await load_page(fleet["n1"], "stream", account="APP", stream="ORDERS"))["Replicas"]) == cluster.names
