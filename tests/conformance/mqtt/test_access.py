"""MQTT 3.1.1: authentication, TLS, permissions, accounts and mappings."""

import signal

import pytest
import trio

from tests.kit.auth_callout import AUTH_SUBJECT, SERVICE_LOGIN, callout_config, decode_request
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.mqtt import WEBSOCKET, mqtt_config, unique
from tests.kit.servers import running_server

NOT_AUTHORIZED = 0x87
SUBSCRIPTION_FAILED = 0x80
USERS = """
accounts {
  A {
    jetstream: enabled
    mappings { "old.*": "new.{{wildcard(1)}}" }
    exports: [{ stream: "public.>" }]
    users: [
      { user: a, password: a }
      { user: device, password: device, allowed_connection_types: [MQTT] }
      { user: browser, password: browser, allowed_connection_types: [MQTT_WS] }
      { user: limited, password: limited, permissions {
          publish { allow: ["up.>", "*"] }, subscribe { allow: ["down.>", "*"], deny: "down.secret" } } }
    ]
  }
  B { jetstream: enabled, users: [{ user: b, password: b }], imports: [{ stream: { account: A, subject: "public.>" } }] }
}
"""


def login(name):
    return {"user": name, "password": name}


@pytest.fixture
def accounts(shared_server):
    return shared_server(mqtt_config() + WEBSOCKET + USERS)


@pytest.mark.parametrize(
    ("config", "accepted"),
    [
        (mqtt_config() + "authorization { user: u, password: p }", {"user": "u", "password": "p"}),
        (mqtt_config() + "authorization { token: t }", {"user": "any", "password": "t"}),
        (
            mqtt_config("authorization { user: m, password: p }") + "authorization { user: u, password: wrong }",
            {"user": "m", "password": "p"},
        ),
        (mqtt_config("authorization { token: t }"), {"user": "any", "password": "t"}),
        (mqtt_config("no_auth_user: u") + "authorization { users: [{ user: u, password: p }] }", {}),
    ],
    ids=["user", "token", "own-user", "own-token", "no_auth_user"],
)
async def test_authentication_modes(shared_server, mqtt3, config, accepted):
    server = shared_server(config)
    await (await mqtt3(server, **accepted)).expect_nothing()
    assert (await mqtt3.attempt(server, user="u", password="wrong")).code == NOT_AUTHORIZED
    assert (await mqtt3.attempt(server)).code == (NOT_AUTHORIZED if accepted else 0)


async def test_connection_types_tell_tcp_from_websocket(accounts, mqtt3, dial):
    for name, websocket in (("device", False), ("browser", True)):
        await mqtt3(accounts, websocket=websocket, **login(name))
        assert (await mqtt3.attempt(accounts, websocket=not websocket, **login(name))).code == NOT_AUTHORIZED
    nats = await dial(accounts)
    await nats.send_connect(user="device", **{"pass": "device"})
    await nats.expect_err_and_close("Authorization Violation")


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_permissions_apply_at_every_qos(accounts, mqtt3, qos):
    admin, limited, level = await mqtt3(accounts, **login("a")), await mqtt3(accounts, **login("limited")), unique()
    await admin.subscribe(f"+/{level}", qos)
    await limited.publish(f"other/{level}", "denied", qos)
    await limited.publish(f"up/{level}", "allowed", qos)
    assert await admin.payloads(1) == [b"allowed"]

    assert await limited.subscribe("other/x", qos) == SUBSCRIPTION_FAILED
    assert await limited.subscribe("down/+", qos) == qos
    await admin.publish("down/secret", "denied", qos)
    await admin.publish("down/open", "allowed", qos)
    assert await limited.payloads(1) == [b"allowed"]


async def test_denied_will_is_not_published(accounts, mqtt3):
    admin, level = await mqtt3(accounts, **login("a")), unique()
    await admin.subscribe(f"+/{level}")
    for prefix in ("other", "up"):
        (await mqtt3(accounts, will={"topic": f"{prefix}/{level}", "payload": prefix}, **login("limited"))).cut()
    assert await admin.payloads(1) == [b"up"]
    await admin.expect_nothing()


async def test_accounts_have_separate_topics_and_client_ids(accounts, mqtt3):
    name, topic = unique(), unique()
    one, other = await mqtt3(accounts, name, **login("a")), await mqtt3(accounts, name, **login("b"))
    await one.publish(topic, "private", 1, retain=True)
    await other.subscribe(topic, 1)
    await other.subscribe(f"public/{topic}")
    await one.publish(f"public/{topic}", "exported", 1)
    assert await other.payloads(1) == [b"exported"]


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_mappings_rewrite_the_topic(accounts, mqtt3, qos):
    client, level = await mqtt3(accounts, **login("a")), unique()
    await client.subscribe(f"new/{level}", qos)
    await client.publish(f"old/{level}", "m", qos)
    message = await client.next_message()
    assert (message.topic, message.qos) == (f"new/{level}", qos)


async def test_tls_and_certificate_mapping(shared_server, mqtt3, authority):
    own = authority.issue_server("mqtt")
    files = f'cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}"'
    tls = f"tls {{ {files}, verify_and_map: true }}"
    server = shared_server(mqtt_config(tls) + 'authorization { users: [{ user: "sensor@example.com" }] }')
    known, unknown = (authority.issue(name, email=[f"{name}@example.com"]) for name in ("sensor", "stranger"))
    await (await mqtt3(server, tls=authority.client_context(known))).expect_nothing()
    assert (await mqtt3.attempt(server, tls=authority.client_context(unknown))).code == NOT_AUTHORIZED
    assert (await mqtt3.attempt(server)).code is None


async def test_operator_mode_takes_a_bearer_jwt_as_password(shared_server, mqtt3):
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    limits = {"disk_storage": -1, "mem_storage": -1, "streams": -1, "consumer": -1}
    jwts = {system: account_jwt(system, operator), account: account_jwt(account, operator, limits=limits)}
    config = mqtt_config() + operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    server = shared_server(config)
    bearer, signed = (user_jwt(Issuer("user"), account, bearer_token=is_bearer) for is_bearer in (True, False))
    await (await mqtt3(server, user="any", password=bearer)).expect_nothing()
    assert (await mqtt3.attempt(server, user="any", password=signed)).code == NOT_AUTHORIZED


async def test_auth_callout_sees_the_client_id(shared_server, mqtt3, dial):
    server = shared_server(mqtt_config() + callout_config(accounts="DEVICES { jetstream: enabled }"))
    service = await (await dial(server)).connect(**SERVICE_LOGIN)
    await service.subscribe(AUTH_SUBJECT)

    async def admit():
        request = decode_request(await service.expect_message())
        client, options = request.nats["client_info"], request.nats["connect_opts"]
        assert (client["type"], client["mqtt_id"], options["user"], options["pass"]) == ("mqtt", "sensor", "u", "p")
        await service.publish(request.message.reply, request.admit(top={"aud": "DEVICES"}))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(admit)
        client = await mqtt3(server, "sensor", user="u", password="p")
    await client.expect_nothing()


async def test_auth_callout_gets_a_jwt_password_as_jwt(shared_server, mqtt3, dial):
    server = shared_server(mqtt_config() + callout_config(accounts="DEVICES { jetstream: enabled }"))
    service = await (await dial(server)).connect(**SERVICE_LOGIN)
    await service.subscribe(AUTH_SUBJECT)
    token = user_jwt(Issuer("user"), Issuer("account"), bearer_token=True)

    async def admit():
        request = decode_request(await service.expect_message())
        assert request.nats["connect_opts"]["jwt"] == token
        await service.publish(request.message.reply, request.admit(top={"aud": "DEVICES"}))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(admit)
        await mqtt3(server, user="u", password=token)


async def test_reload_closes_a_removed_user(server_kind, mqtt3):
    def config(*names):
        return (
            mqtt_config() + f"authorization {{ users: [{', '.join(f'{{user: {n}, password: {n}}}' for n in names)}] }}"
        )

    async with running_server(server_kind, config=config("stays", "goes")) as server:
        stays, goes = await mqtt3(server, **login("stays")), await mqtt3(server, **login("goes"))
        server.write_config(config("stays"))
        server.signal(signal.SIGHUP)
        await goes.closed()
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        await stays.expect_nothing()
