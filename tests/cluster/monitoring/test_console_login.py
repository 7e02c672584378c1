"""Who may log in to the console, and what the login allows."""

import re
import socket
import sys

import httpx
import pytest
import trio

from natsfleet.monitor.console.endpoints import PAGES
from tests.kit import jwts
from tests.kit.console import LOGIN, ConsoleClient, column, load_page, unused_link
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.raw_client import raw_client
from tests.topology.layouts import Operator

USERS = "authorization { users: [{user: a, password: a}] }\n"
REMOTE = {"scheme": "https", "host": "nats.example.com", "x_forwarded_for": "127.0.0.9", "x_forwarded_proto": "https"}
PROXIED = 'fleet { console { login: true, trusted_proxies: "127.0.0.1" } }\n'


async def test_login_is_off_unless_configured_or_published_on_loopback(fleet):
    variable = {"NATSFLEET_PUBLISHED_ON_LOOPBACK": "1"}
    fleet.start("default", "", monitoring=True)
    fleet.start("container", "", monitoring=True, more_environment=variable)
    fleet.start("refusing", "fleet { console { login: false } }", monitoring=True, more_environment=variable)
    for name in ("default", "refusing"):
        assert (await ConsoleClient(fleet[name]).post("login")).status_code == 403
        assert "#link=" not in fleet[name].log_text()
    await ConsoleClient(fleet["container"]).log_in()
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
    fleet.start("n1", f'{PROXIED}{config}https: "127.0.0.1:-1"\n{fleet.tls("n1")}')
    for credentials in refused:
        assert (await ConsoleClient(fleet["n1"], **REMOTE).post("login", **credentials)).status_code == 422, credentials
    console = await (
        ConsoleClient(fleet["n1"], **REMOTE) if accepted else ConsoleClient(fleet["n1"], scheme="https")
    ).log_in(**accepted or {})
    assert "accepted" in (await console.ask("publish", subject="a", confirmed=True))["outcome"]


async def test_credentials_file_logs_in_and_its_source_addresses_apply_to_the_browser(fleet):
    operator, user = Operator(fleet.folder), jwts.Issuer("user")
    fleet.start("n1", f'{PROXIED}{operator.config("n1")}https: "127.0.0.1:-1"\n{fleet.tls("n1")}')
    creds = jwts.format_creds_file(user, jwts.user_jwt(user, operator.app)).replace("\n", "\r\n")
    assert (await ConsoleClient(fleet["n1"], **REMOTE).post("login", creds=creds)).json()[
        "account"
    ] == operator.app.public
    creds = jwts.format_creds_file(user, jwts.user_jwt(user, operator.app, src=["192.0.2.0/24"]))
    assert "Authorization Violation" in (await ConsoleClient(fleet["n1"], **REMOTE).post("login", creds=creds)).text
    (path := fleet.folder / "user.creds").write_text(creds)
    assert "holds no nkey seed" in (await ConsoleClient(fleet["n1"], **REMOTE).post("login", creds=str(path))).text


async def test_user_with_a_private_inbox_is_told_to_give_its_prefix(fleet):
    users = 'authorization { users: [{user: a, password: a, permissions: {subscribe: "own.>"}}] }'
    fleet.start("n1", LOGIN + users, monitoring=True)
    assert "choose an inbox prefix" in (await ConsoleClient(fleet["n1"]).try_login(user="a", password="a")).text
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
    cluster = JetStreamCluster(fleet, 1).start(more=LOGIN)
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

        await console.ask("pause", stream="ORDERS", consumer="worker", duration="5m", confirmed=True)
        assert (await js.api("CONSUMER.INFO.ORDERS.worker"))["paused"]
        await console.ask("resume", stream="ORDERS", consumer="worker", confirmed=True)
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
    assert "asked to purge ORDERS on 'ORDERS.new': 21 messages were deleted" in log and "green" not in log


async def test_only_a_system_user_closes_connections_and_drains_nodes(fleet):
    cluster = JetStreamCluster(fleet).start(more=LOGIN)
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


async def log_in_from_program(server, preparation=""):
    """Return the status that a login without credentials gets from a new process of the server's user."""
    script = f"""import http.client, socket
{preparation}
link = http.client.HTTPConnection("127.0.0.1", {server.monitor_port})
link.request("POST", "/ui/login", "{{}}", {{"Content-Type": "application/json"}})
print(link.getresponse().status)"""
    return int((await trio.run_process([sys.executable, "-S", "-c", script], capture_stdout=True)).stdout)


async def test_program_of_the_servers_user_is_local_unless_it_could_be_a_proxy(fleet):
    fleet.start("n1", LOGIN, monitoring=True)
    assert await log_in_from_program(fleet["n1"]) == 200
    for listening in (
        'it = socket.create_server(("127.0.0.1", 0))',
        'it = socket.socket(socket.AF_UNIX); it.bind(""); it.listen()',
    ):
        assert await log_in_from_program(fleet["n1"], listening) == 422, listening


async def test_link_works_once_and_only_at_localhost(fleet):
    fleet.start("n1", LOGIN, monitoring=True)
    console, code = ConsoleClient(fleet["n1"]), await unused_link(fleet["n1"])
    with socket.create_server(("127.0.0.1", 0)):  # This process now looks like a proxy.
        assert "open the link" in (await console.post("login", proof="guess")).json()["error"]
        assert (await ConsoleClient(fleet["n1"], host="rebound.example.com").post("link", code=code)).status_code == 403
        proof = (await console.post("link", code=code)).json()["proof"]
        assert "has been used" in (await console.post("link", code=code)).text
        assert (await console.post("login", proof=proof)).status_code == 200
    assert await unused_link(fleet["n1"]) != code and proof not in fleet["n1"].log_text()


async def test_secret_in_the_user_field_is_neither_logged_nor_listed(fleet):
    fleet.start("n1", LOGIN + "authorization { token: k7Qx2LmP }\ndebug: true", monitoring=True)
    console = ConsoleClient(fleet["n1"])
    assert "field Token" in (await console.try_login(user="k7Qx2LmP")).text
    await console.try_login(user="k7Qx2LmP", password="also")
    await console.log_in(user="k7Qx2LmP", token="k7Qx2LmP")

    async def list_closed():
        text = (await get(fleet["n1"], "/connz?state=all&auth=1")).text
        return text.count("Authentication Failure") == 2 and text

    assert "k7Qx2LmP" not in await eventually(list_closed) + fleet["n1"].log_text()


async def test_token_in_the_user_field_of_a_client_is_neither_logged_nor_listed(fleet):
    fleet.start("n1", "authorization { token: k7Qx2LmP }\ndebug: true\ntrace: true", monitoring=True)
    async with raw_client(fleet["n1"]) as refused, raw_client(fleet["n1"]) as admitted:
        await refused.send_connect(user="k7Qx2LmP")
        await refused.expect_err_and_close("Authorization Violation")
        await admitted.connect(user="k7Qx2LmP", auth_token="k7Qx2LmP")

        async def list_both():
            text = (await get(fleet["n1"], "/connz?state=all&auth=1")).text
            return "Authentication Failure" in text and text

        assert "k7Qx2LmP" not in await eventually(list_both) + fleet["n1"].log_text()


async def test_sessions_are_limited_per_user_and_per_account(fleet):
    users = ", ".join(f"{{user: u{number}, password: p}}" for number in range(6))
    accounts = f"accounts {{ A {{ users: [{users}] }}, B {{ users: [{{user: b, password: p}}] }} }}"
    fleet.start("n1", LOGIN + accounts, monitoring=True)
    first, console = await ConsoleClient(fleet["n1"]).log_in(user="u0", password="p"), ConsoleClient(fleet["n1"])
    for user in ("u0", "u1", "u2", "u3"):
        for _ in range(16):
            await console.log_in(user=user, password="p")
    assert "Log in again" in await first.refusal("watch")
    assert "already have 64" in (await console.try_login(user="u4", password="p")).text
    await console.log_in(user="u0", password="p")
    await console.log_in(user="b", password="p")


async def test_required_login_hides_everything_and_shows_a_tenant_only_its_account(fleet):
    options = 'fleet { console { require_login: true, trusted_proxies: "127.0.0.1", scrapers: "192.0.2.0/24" } }'
    cluster = JetStreamCluster(fleet, 1).start(more=options)
    server = fleet["n1"]

    async def fetch(path, console=None, ip="198.51.100.1"):
        headers = {"x-forwarded-for": ip, **(console.headers if console else {})}
        async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
            return await client.get(f"http://127.0.0.1:{server.monitor_port}{path}", headers=headers)

    async with cluster.client() as js, raw_client(server) as other:
        await js.create_stream_when_ready("ORDERS")
        await other.connect(name="private-name", user="sys", **{"pass": "sys"})
        app, system = [await ConsoleClient(server).log_in(user=name, password=name) for name in ("app", "sys")]
        for path in (
            "/",
            "/varz",
            "/connz",
            "/metrics",
            "/problems",
            "/ui/data",
            "/why/stall?stream=ORDERS&account=APP",
        ):
            responses = [await fetch(path, *who) for who in ((), (app,), (system,), (None, "192.0.2.7"))]
            assert [each.status_code for each in responses] == [401, 401, 200, 200], path
        assert [(await fetch(path)).status_code for path in ("/ui", "/healthz", "/ui/page")] == [200, 200, 401]
        query = f"account=SYS&server=n1&name=>&cid={other.info['client_id']}"
        for page in PAGES:
            assert "private-name" not in (await fetch(f"/ui/page?page={page}&{query}", app)).text, page
        assert "ORDERS" in (await fetch("/ui/page?page=streams", app)).text
        assert "private-name" in (await fetch(f"/ui/page?page=connection&{query}", system)).text


async def test_required_login_shows_a_restricted_user_only_what_they_may_ask_for(fleet):
    users = """authorization { users: [
      { user: admin, password: admin }
      { user: guest, password: guest, permissions { publish: "$JS.API.STREAM.INFO.OPEN" } }
    ] }
    """
    fleet.start("n1", f"{users}{fleet.jetstream('n1')}fleet {{ console {{ require_login: true }} }}", monitoring=True)
    server = fleet["n1"]
    base_url = f"http://127.0.0.1:{server.monitor_port}"
    async with (
        jetstream_client(server, "admin") as js,
        raw_client(server) as other,
        httpx.AsyncClient(base_url=base_url, verify=False, trust_env=False, timeout=60) as web,
    ):
        await other.connect(name="private-name", user="admin", **{"pass": "admin"})
        await js.create_stream("OPEN")
        await js.create_stream("HIDDEN", description="private-text")
        admin = await ConsoleClient(server).log_in(user="admin", password="admin")
        guest = await ConsoleClient(server).log_in(user="guest", password="guest")
        for path, text in (
            ("/connz", "private-name"),
            ("/ui/page?page=connections", "private-name"),
            ("/ui/page?page=streams", "HIDDEN"),
            ("/ui/page?page=stream&account=$G&stream=HIDDEN", "private-text"),
        ):
            assert text in (await web.get(path, headers=admin.headers)).text, path
            assert text not in (await web.get(path, headers=guest.headers)).text, path
        allowed = await web.get("/ui/page?page=stream&stream=OPEN", headers=guest.headers)
        assert "OPEN" in allowed.json()["page"]["title"]
        assert "$JS.API.STREAM.LIST" in (await web.get("/ui/page?page=streams", headers=guest.headers)).text


async def test_separately_started_monitor_logs_in_over_its_role_link(fleet):
    fleet.start_roles(("router", "monitor"), f'{LOGIN}{USERS}http: "127.0.0.1:-1"\n{fleet.tls("n1")}')
    console = ConsoleClient(fleet["monitor"])

    async def is_logged_in():
        return (await console.try_login(user="a", password="a")).status_code == 200

    await eventually(is_logged_in, within_s=30)
    assert (await console.try_login(user="a", password="b")).status_code == 422


async def test_link_names_the_loopback_address_of_the_monitoring_port(fleet):
    fleet.start("n1", f'{LOGIN}http: "127.0.0.11:-1"')
    code = await unused_link(fleet["n1"])
    [url] = re.findall(r"open (\S+)#link=", fleet["n1"].log_text())
    async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
        assert (await client.post(f"{url}/link", json={"code": code})).json()["proof"]


@pytest.mark.parametrize(
    ("login", "is_needed"),
    [("", False), ("fleet { client_token: secret }", True), (USERS, True)],
    ids=["none", "token", "users"],
)
async def test_link_tells_whether_a_server_with_a_system_user_needs_credentials(fleet, login, is_needed):
    system = f'accounts {{ "$SYS" {{ users: [{{nkey: {jwts.Issuer("user").public}}}] }} }}\n'
    fleet.start("n1", LOGIN + system + login, monitoring=True)
    console = ConsoleClient(fleet["n1"])
    assert (await console.post("link", code=await unused_link(fleet["n1"]))).json()["needs_credentials"] == is_needed
    assert (await console.try_login()).is_error == is_needed
