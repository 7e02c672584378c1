"""Logins with the tokens of an identity provider, on running servers."""

import asyncio
import gzip
import json
import signal
import subprocess
import sys
import time
from contextlib import suppress

import nats
import pytest
import trio

from natsfleet.router.auth.issuers.key_sources import fetch_keys
from natsfleet.router.auth.issuers.keys import KeySetError
from natsfleet.shared.client.client import connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.config.options.issuers import KeySource
from tests.kit.certificates import CertificateAuthority
from tests.kit.console import ConsoleClient, problems, until_problem
from tests.kit.eventually import eventually, every, pace
from tests.kit.identity_howto import read_block, run_commands
from tests.kit.identity_provider import DISCOVERY, IdentityProvider, SigningKey, key_set, usual_claims
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_config
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, find_natsfleet, running_server
from tests.kit.tools import Tool

TILLS = (
    '{ claims: { groups: tills }, account: SHOP, permissions: { publish: ["orders.{{sub}}.>", "$SYS.REQ.USER.INFO"] } }'
)
ACCOUNTS = """
accounts {
  SHOP { jetstream: enabled, users: [{ user: office, password: office }] }
  OTHER {}
  SYS { users: [{ user: sys, password: sys }] }
}
system_account: SYS
authorization { timeout: 30 }
"""
OFFICE = {"user": "office", "pass": "office"}
PONG, REFUSED = b"PONG\r\n", b"-ERR 'Authorization Violation'\r\n"


@pytest.fixture
def provider(tmp_path):
    with IdentityProvider(CertificateAuthority(tmp_path), path="/realms/shop") as provider:
        yield provider


@pytest.fixture
def natsfleet(tmp_path):
    return Tool(find_natsfleet(), home=tmp_path)


def config(provider, rules=TILLS, more="", *, fleet=""):
    return f"{ACCOUNTS}fleet {{ issuers: [{provider.block(rules, more)}]\n{fleet} }}\n"


def start(text, **options):
    return running_server(ServerKind.NATSFLEET, config=text, **options)


async def answer_to(server, token, **options):
    async with raw_client(server) as client:
        await client.send_connect(verbose=False, auth_token=token, **options)
        await client.send(b"PING\r\n")
        return await client.next_item(within_s=30)


async def reload(server, text):
    count = server.log_text().count("Reloaded server configuration")
    server.write_config(text)
    server.signal(signal.SIGHUP)
    await eventually(lambda: server.log_text().count("Reloaded server configuration") > count, within_s=30)


async def test_large_token_logs_in_everywhere_and_shows_nowhere(provider, login, dial_websocket, mqtt3, mqtt5):
    """Entra ID lists up to 200 groups in a token."""
    groups = ["tills", *(f"{number:036}" for number in range(200))]
    token, wrong = provider.token(groups=groups), provider.token(groups=groups, aud="billing")
    assert len(token) > 10_000
    rest = 'websocket { listen: "127.0.0.1:-1", no_tls: true }\ndebug: true\ntrace: true\ntrace_verbose: true\n'
    text = config(provider, fleet="console { login: true }") + mqtt_config() + rest
    async with start(text, monitoring=True) as server:
        system = await login(server, user="sys", **{"pass": "sys"})
        await system.subscribe("$SYS.>")
        office = await login(server, **OFFICE)
        await office.subscribe("orders.>")

        clients = [await login(server, auth_token=token), await login(server, user="any", **{"pass": token})]
        clients.append(await (await dial_websocket(server)).connect(auth_token=token))
        for client in clients:
            await client.publish("orders.till7.new")
            assert (await office.expect_message()).subject == "orders.till7.new"
            await client.send(b"PUB orders.till8.new 0\r\n\r\n")
            await client.expect_err('Permissions Violation for Publish to "orders.till8.new"')
        for mqtt in (mqtt3, mqtt5):
            await (await mqtt(server, user="any", password=token)).publish("orders/till7/mqtt")
            assert (await office.expect_message()).subject == "orders.till7.mqtt"
            assert (await mqtt.attempt(server, user="any", password=wrong)).code != 0
        assert (await mqtt3.attempt(server, user=token)).code != 0
        console = ConsoleClient(server)
        assert (await console.try_login(token=token)).json()["user"] == "till7"
        assert (await console.try_login(token=wrong)).is_client_error
        assert await answer_to(server, wrong) == await answer_to(server, "", user=token) == REFUSED

        await clients[0].subscribe("info")
        await clients[0].send(b"PUB $SYS.REQ.USER.INFO info 0\r\n\r\n")
        info = (await clients[0].expect_message()).json()["data"]
        assert info["permissions"]["publish"]["allow"][0] == "orders.till7.>" and 0 < info["expires"] <= 3600e9

        connz = await get(server, "/connz?auth=true&state=all")
        logins = [each for each in connz.json()["connections"] if each.get("authorized_user") == "till7"]
        assert len(logins) == 6 and {each["issuer_key"] for each in logins} == {provider.url}
        await system.send(b"PING\r\n")
        events = b""
        while (item := await system.next_item()) != PONG:
            events += item
        assert b"till7" in events and b"AUTH.ERR" in events
        assert """the token's audience is "billing", not "nats\"""" in server.log_text()
        for shown in (connz.text, events.decode(errors="replace"), server.log_text()):
            assert not any(part[:60] in shown for each in (token, wrong) for part in each.split(".")[1:])


async def test_thousand_logins_during_rotation_outage_and_restart(provider, fleet, tmp_path):
    fleet.start("n", config(provider, more='keys_refresh: "1s"', fleet=f'data_dir: "{tmp_path}/data"'), monitoring=True)
    answers = []

    async def log_in(count, *, rotates_at=()):
        numbers = iter(range(count))

        async def work():
            for number in numbers:
                if number in rotates_at:
                    provider.keys.append(SigningKey(f"key{number}"))
                answers.append(await answer_to(fleet["n"], provider.token(sub=f"till{number}")))

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(work)

    await log_in(500, rotates_at=(100, 200, 300))
    await eventually(lambda: any("key300" in path.read_text() for path in tmp_path.glob("data/issuers/*.keys")))
    provider.is_down = True
    await log_in(250)
    fleet.restart("n")
    await log_in(250)
    assert answers == [PONG] * 1000

    problem = await until_problem(fleet["n"], "IssuerUnreachable")
    assert problem["reason"] == provider.url and DISCOVERY in problem["cause"]

    async def has_metric():
        return f'kind="IssuerUnreachable",reason="{provider.url}"' in (await get(fleet["n"], "/metrics")).text

    await eventually(has_metric, within_s=60)
    withdrawn, provider.keys, provider.is_down = provider.token(), [SigningKey("last")], False

    async def is_solved():
        return not await problems(fleet["n"], "IssuerUnreachable")

    await eventually(is_solved, within_s=60)
    assert await answer_to(fleet["n"], withdrawn) == REFUSED


@pytest.mark.parametrize("next_id", ["next", "first"], ids=["withdrawn", "replaced"])
async def test_connections_end_with_the_key_of_their_token(provider, login, next_id):
    provider.keys = [SigningKey("first")]
    async with start(config(provider, more='keys_refresh: "1s"')) as server:
        ending = await login(server, auth_token=provider.token())
        kept = SigningKey("kept")
        provider.keys.append(kept)
        staying = await login(server, auth_token=provider.token())
        await reload(server, config(provider, TILLS.replace("orders", "sales"), 'keys_refresh: "1s"'))
        await ending.ping_pong()
        provider.keys = [SigningKey(next_id), kept]
        await ending.expect_closed()
        await staying.ping_pong()


async def test_unknown_keys_cause_few_fetches_and_hold_up_no_other_login(provider, dial):
    async with start(config(provider)) as server:
        assert await answer_to(server, provider.token()) == PONG
        stranger, started = SigningKey("stranger"), time.monotonic()
        provider.answers.clear()
        waiting = await dial(server)
        await waiting.send_connect(auth_token=stranger.sign(usual_claims(provider.url)))
        await eventually(lambda: provider.requests.count(DISCOVERY) == 2)
        assert await answer_to(server, provider.token()) == PONG
        provider.answers.set()
        await waiting.expect(REFUSED)
        for number in range(100):
            assert await answer_to(server, stranger.sign(usual_claims(provider.url), kid=str(number))) == REFUSED
        assert provider.requests.count(DISCOVERY) <= 1 + 5 + (time.monotonic() - started) / 5
        assert 'the server has no key "99"' in server.log_text()


async def renew_token(server, tokens):
    """Connect with nats-py, and return once it has reconnected with the second token."""
    reconnected = asyncio.Event()

    async def on_reconnect():
        reconnected.set()

    url = f"nats://127.0.0.1:{server.client_port}"
    client = await nats.connect(
        url, token=lambda: tokens.pop(0), reconnected_cb=on_reconnect, reconnect_time_wait=0.1, connect_timeout=30
    )
    await asyncio.wait_for(reconnected.wait(), 60)
    await client.close()


async def test_expiry_waits_for_the_response_and_clients_reconnect(provider, login, mqtt5):
    async with (
        start(config(provider, "{ account: SHOP }") + mqtt_config(), monitoring=True) as server,
        trio.open_nursery() as nursery,
    ):
        office = await login(server, **OFFICE)
        await office.subscribe("help")
        await mqtt5(server, user="any", password=provider.token())  # The first one creates the MQTT streams.
        token = provider.token(exp=int(time.time()) + 8)
        nursery.start_soon(trio.to_thread.run_sync, asyncio.run, renew_token(server, [token, provider.token()]))
        client, device = await login(server, auth_token=token), await mqtt5(server, user="any", password=token)
        await client.subscribe("reply.*")

        async def ask(number):
            await client.send(f"PUB help reply.{number} 0\r\n\r\n".encode())
            return (await office.expect_message()).reply

        async def answer(reply):
            await office.publish(reply)
            assert (await client.expect_message()).subject == reply

        # A request is always open, until the end of the MQTT connection shows that the token has expired.
        unanswered = await ask("first")
        async for number in every(0.05):
            if device.disconnect_reason is not None:
                break
            earlier, unanswered = unanswered, await ask(number)
            await answer(earlier)
        await pace(0.2, why="the service is slow")
        await answer(unanswered)
        await client.expect_err_and_close("User Authentication Expired")
        assert await answer_to(server, token) == REFUSED
        assert "the token expired at" in server.log_text()
        metrics = (await get(server, "/metrics")).text
        assert 'cause="login"' in metrics and "credentials_ended" not in metrics, "an expiry is no harm"


async def test_reload_applies_rules_to_open_connections(provider, login):
    async with start(ACCOUNTS) as server:
        assert await answer_to(server, provider.token()) == REFUSED
        await reload(server, config(provider, "{ account: SHOP }"))
        kept, moved, dropped = [await login(server, auth_token=provider.token(sub=name)) for name in "abc"]
        await kept.publish("other")
        rules = """{ claims: { sub: a }, account: SHOP, permissions: { publish: "{{groups}}.{{sub}}" } }
                   { claims: { sub: b }, account: OTHER }"""
        await reload(server, config(provider, rules))
        await moved.expect_closed()
        await dropped.expect_err_and_close("Authorization Violation")
        await kept.publish("tills.a")
        await kept.send(b"PUB other 0\r\n\r\n")
        await kept.expect_err('Permissions Violation for Publish to "other"')
        await reload(server, ACCOUNTS)
        await kept.expect_err_and_close("Authorization Violation")
        assert "Reloaded: fleet issuers" in server.log_text()


async def test_reload_closes_the_connections_whose_token_has_another_type(provider, login):
    async with start(config(provider, "{ account: SHOP }")) as server:
        access_token = provider.keys[-1].sign(usual_claims(provider.url), typ="at+jwt")
        kept, dropped = [await login(server, auth_token=token) for token in (access_token, provider.token())]
        await reload(server, config(provider, "{ account: SHOP }", 'token_type: "at+jwt"'))
        await dropped.expect_err_and_close("Authorization Violation")
        await kept.ping_pong()
        await reload(server, config(provider, "{ account: SHOP }", 'token_type: "JWT"'))
        await kept.expect_err_and_close("Authorization Violation")


async def test_keys_file_with_several_routers_and_a_leafnode_port(provider, dial):
    old, new = SigningKey("old"), SigningKey("new")
    issuer = f'{{ issuer: "{provider.url}", audience: nats, keys_file: "$FOLDER/keys", rules: [{{ account: "$G" }}] }}'
    (port,) = free_ports(1)
    text = f'fleet {{ routers: 2, issuers: [{issuer}] }}\nleafnodes {{ listen: "127.0.0.1:{port}" }}'
    async with start(text, files={"keys": key_set(old)}) as server:
        assert await answer_to(server, "") == REFUSED
        for key in (old, new):
            (server.folder / "keys").write_text(key_set(key))
            assert [await answer_to(server, key.sign(usual_claims(provider.url))) for _ in range(12)] == [PONG] * 12
        assert provider.requests == []
        for credentials in ({}, {"auth_token": new.sign(usual_claims(provider.url))}):
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                await stream.send_all(f"CONNECT {json.dumps({'name': 'site', **credentials})}\r\n".encode())
                with trio.fail_after(30):
                    assert b"".join([part async for part in stream]).endswith(REFUSED)


async def test_check_finds_missing_and_invalid_files(natsfleet, tmp_path):
    (tmp_path / "text").write_text("two words")
    for option, name, error in (
        ("keys_file", "missing", "no such file"),
        ("keys_file", "text", "the key set is not JSON"),
        ("ca_file", "missing", "no such file"),
        ("ca_file", "text", "has no certificate"),
        ("bearer_token_file", "missing", "no such file"),
        ("bearer_token_file", "text", "must hold one token"),
    ):
        issuer = (
            f'issuer: "https://127.0.0.1", audience: a, {option}: "{tmp_path / name}", rules: [{{ account: "$G" }}]'
        )
        (path := tmp_path / "nats.conf").write_text(f"fleet {{ issuers: [{{ {issuer} }}] }}")
        assert error in (await natsfleet.run("server", "-t", "-c", str(path), fails=True)).text


async def test_command_explains_refusals(provider, natsfleet, tmp_path):
    path, token, bearer = tmp_path / "nats.conf", tmp_path / "token", tmp_path / "bearer"
    path.write_text(config(provider, more=f'bearer_token_file: "{bearer}"'))
    provider.bearer_token = "secret"
    bearer.write_text("secret\n")
    expired = provider.token(exp=1, groups=["staff"])
    output = (await natsfleet.run("token", "-c", str(path), stdin=expired.encode(), fails=True)).text
    assert 'Rule 1 does not match: the claim groups is ["staff"], and the rule needs "tills"' in output
    assert "Refused: the token expired at 1970" in output and "signature" not in output

    async def explain(*, fails=True):
        return json.loads((await natsfleet.run("token", "--json", "-c", str(path), str(token), fails=fails)).out)

    token.write_text(provider.token())
    assert (await explain(fails=False))["rule"] == 1
    for document, error in (
        ({"issuer": f"{provider.url}/", "jwks_uri": f"{provider.url}/keys"}, "is for the issuer"),
        ({"issuer": provider.url, "jwks_uri": provider.url.replace("https", "http")}, "is no HTTPS URL"),
        ({"issuer": provider.url, "padding": "x" * 2**20}, "exceeds 1048576 bytes"),
        ([], "is no discovery document"),
    ):
        provider.documents[DISCOVERY] = document
        assert error in (await explain())["error"]
    bearer.write_text("outdated")
    assert "HTTP status 401" in (await explain())["error"]
    (other := tmp_path / "other").mkdir()
    path.write_text(config(provider).replace(str(provider.ca_file), str(CertificateAuthority(other).ca_file)))
    assert "certificate verify failed" in (await explain())["error"]


async def test_keycloak_example(provider, tmp_path, login):
    """The provider stands in for Keycloak, with its paths and its claims."""
    token = provider.token(sub="5f0c", azp="till7", aud=["nats", "account"], realm_access={"roles": ["tills"]})
    provider.documents["/protocol/openid-connect/token"] = {"access_token": token}

    def localize(text):
        return text.replace("https://id.example.com/realms/shop", provider.url).replace("./data", str(tmp_path))

    text, commands = (localize(read_block("Keycloak", kind)) for kind in ("text", "sh"))
    assert "example.com" not in text + commands
    trust = {"SSL_CERT_FILE": str(provider.ca_file), "CURL_CA_BUNDLE": str(provider.ca_file)}
    async with start(text, more_environment=trust) as server:
        admin = await login(server, auth_token=provider.token(azp="ann", realm_access={"roles": ["admins"]}))
        await admin.subscribe("orders.>")
        output = await run_commands(commands, server, CLIENT_SECRET="secret", **trust)
        assert read_block("Find out why a login fails", "text") in output
        assert (await admin.expect_message()).payload == b"hello"


def test_router_loads_no_library_for_issuers_without_them():
    code = "import sys, natsfleet.router.server, natsfleet.router.dry_run; print({'jwt', 'httpx'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_files_may_have_a_byte_order_mark(provider, natsfleet, tmp_path, encoding):
    provider.bearer_token = "secret"
    for name, text in (("keys", key_set(*provider.keys)), ("bearer", "secret\r\n"), ("token", provider.token())):
        (tmp_path / name).write_text(text, encoding=encoding)
    from_file = config(provider).replace(f'ca_file: "{provider.ca_file}"', f'keys_file: "{tmp_path}/keys"')
    for text in (from_file, config(provider, more=f'bearer_token_file: "{tmp_path}/bearer"')):
        (tmp_path / "nats.conf").write_text(text)
        await natsfleet.run("token", "-c", str(tmp_path / "nats.conf"), str(tmp_path / "token"))


async def test_command_shows_an_empty_allow_list_and_a_short_control_line(provider, natsfleet, tmp_path):
    rule = "{ account: SHOP, permissions: { publish: [] } }"
    (path := tmp_path / "nats.conf").write_text(config(provider, rule) + "max_control_line: 256")
    output = (await natsfleet.run("token", "-c", str(path), stdin=provider.token().encode(), fails=True)).text
    assert "publish allow: nothing" in output and "max_control_line" in output.partition("Refused")[2]


async def test_reload_with_a_damaged_keys_file_is_rejected(provider):
    text = config(provider).replace(f'ca_file: "{provider.ca_file}"', 'keys_file: "$FOLDER/keys"')
    async with start(text, files={"keys": key_set(*provider.keys)}) as server:
        (server.folder / "keys").write_text("{")
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Failed to reload server configuration" in server.log_text(), within_s=30)
        assert await answer_to(server, provider.token()) == PONG


async def test_tool_reads_its_token_file_again_when_it_reconnects(provider, tmp_path):
    async def outlive_first_token(server):
        settings = ConnectionSettings(url=f"nats://127.0.0.1:{server.client_port}", token=f"file://{tmp_path}/token")
        (tmp_path / "token").write_text(provider.token(sub="first"))
        async with connect(settings) as client:
            (tmp_path / "token").write_text(provider.token(sub="second"))
            server.write_config(config(provider, "{ claims: { sub: first }, account: OTHER }, { account: SHOP }"))
            server.signal(signal.SIGHUP)

            async def is_second():
                with suppress(CommandError):
                    return b'"second"' in (await client.request("$SYS.REQ.USER.INFO", b"")).payload

            return await eventually(is_second, within_s=30)

    async with start(config(provider, "{ account: SHOP }")) as server:
        assert await trio.to_thread.run_sync(asyncio.run, outlive_first_token(server))


async def test_reload_forgets_the_keys_of_another_place(provider):
    """The new place does not answer, so no fetch replaces them."""
    from_file = config(provider).replace(f'ca_file: "{provider.ca_file}"', 'keys_file: "$FOLDER/keys"')
    local = SigningKey("local")
    async with start(from_file, files={"keys": key_set(local)}) as server:
        assert await answer_to(server, local.sign(usual_claims(provider.url))) == PONG
        provider.is_down = True
        await reload(server, config(provider))
        assert await answer_to(server, local.sign(usual_claims(provider.url))) == REFUSED

        provider.is_down = False
        await reload(server, config(provider))
        assert await answer_to(server, provider.token()) == PONG
        provider.is_down = True
        await reload(server, config(provider, more='keys_refresh: "1m"'))
        assert await answer_to(server, provider.token()) == PONG
        await reload(server, config(provider, more=f'keys_url: "{provider.url}/other"'))
        assert await answer_to(server, provider.token()) == REFUSED


async def test_key_set_may_be_compressed_and_have_a_byte_order_mark(provider):
    source = KeySource(ca_file=str(provider.ca_file))
    provider.documents["/keys"] = gzip.compress(key_set(*provider.keys).encode("utf-8-sig"))
    assert (await fetch_keys(provider.url, source)).has("first")
    for document, error in ((gzip.compress(bytes(2 << 20)), "exceeds 1048576 bytes"), (b"plain", "decompressing")):
        provider.documents["/keys"] = document
        with pytest.raises(KeySetError, match=error):
            await fetch_keys(provider.url, source)
