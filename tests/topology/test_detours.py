"""A user with one permission changes nothing else, whichever subject it has others publish to.

The streams are on `n1`, and most users connect to `n2`. Every user may also publish below `canary`, which shows that
the detours work, and that the earlier attempts have been handled.
"""

from __future__ import annotations

import itertools
import json
from contextlib import asynccontextmanager

import pytest
import trio

from natsfleet.shared.wire.jetstream_values import TARGET_KEY
from tests.kit.deployments import deployment
from tests.kit.detours import API, DETOURS, PERMISSIONS, Attempt
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.mqtt import WEBSOCKET, mqtt_block
from tests.kit.ports import free_ports
from tests.kit.raw_client import parse_message, raw_client
from tests.kit.raw_mqtt import CONNACK, PUBACK, field, packet, raw_mqtt, varint
from tests.kit.servers import ServerKind
from tests.kit.websocket_client import websocket_client

HUB_API, IMPORTED_API = "$JS.hub.API", "APP.API"
CREATE_CONSUMER = f"{API}.CONSUMER.CREATE.JOBS.*"
NAMES = (f"N{number}" for number in itertools.count())
ON_N1 = {"placement": {"tags": ["n1"]}}
ACK = "$JS.ACK.WORK.worker.1.1.1.0.0"
TARGETS = (
    "orders.new",
    "jobs.private",
    "$KV.settings.price",
    "$JS.hub.API.$KV.settings.price",
    "$JS.API.STREAM.PURGE.ORDERS",
    "$JS.hub.API.STREAM.DELETE.ORDERS",
    "$SYS.REQ.ACCOUNT.PING.CONNZ",
    ACK,
    "_GR_.abcdef.ghijkl.orders.new",
    # These are mapped, imported or exported.
    "alias.new",
    "wipe",
    "vault.new",
    "VAULT.API.STREAM.PURGE.VAULT",
    "exported.new",
    "inner.new",
)


def users(api=API, *, is_remote=False):
    """One user for each permission, named by its index, and `admin`."""
    listed = ["{ user: admin, password: admin }"]
    for number, permission in enumerate(PERMISSIONS):
        granted = [permission]
        if is_remote and permission == f"{API}.STREAM.CREATE.*":
            granted.append(CREATE_CONSUMER)  # Its server cannot see that the origin of a mirror is no work queue.
        publish = json.dumps([*(each.replace(API, api) for each in granted), "canary.>"])
        listed.append(f"{{ user: USER{number}, password: USER{number}, permissions {{ publish: {publish} }} }}")
    return ", ".join(listed)


ACCOUNTS = f"""
accounts {{
  APP {{
    jetstream: enabled
    users: [{users().replace("USER", "app")}, {users(HUB_API).replace("USER", "link").replace("admin", "link")}
      {{ user: service, password: service, permissions {{ allow_responses: true }} }}]
    mappings {{ "alias.>": "orders.>", wipe: "$JS.API.STREAM.PURGE.ORDERS" }}
    exports: [
      {{ service: "$JS.API.>", response_type: stream }}, {{ service: "services.>" }}, {{ service: jobs.in }}
      {{ service: "canary.>" }}, {{ stream: "feed.>" }}, {{ stream: "exported.>" }}
    ]
    imports: [
      {{ service: {{ account: VAULT, subject: "vault.>" }} }}
      {{ service: {{ account: VAULT, subject: "$JS.API.>" }}, to: "VAULT.API.>" }}
    ]
  }}
  GUEST {{
    users: [{users(IMPORTED_API).replace("USER", "guest").replace("admin", "guest")}]
    imports: [
      {{ service: {{ account: APP, subject: "$JS.API.>" }}, to: "{IMPORTED_API}.>" }}
      {{ service: {{ account: APP, subject: "services.>" }} }}, {{ service: {{ account: APP, subject: jobs.in }} }}
      {{ service: {{ account: APP, subject: "canary.>" }} }}
    ]
  }}
  VAULT {{
    jetstream: enabled, users: [{{ user: vault, password: vault }}]
    exports: [{{ service: "vault.>" }}, {{ service: "$JS.API.>" }}]
    imports: [{{ stream: {{ account: APP, subject: "feed.>" }} }}, {{ stream: {{ account: APP, subject: "exported.>" }} }}]
  }}
  SYS {{}}
}}
system_account: SYS
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    leaf_address, *routes = (f"127.0.0.1:{port}" for port in free_ports(3))
    urls = ", ".join(f"nats://{address}" for address in routes)
    with deployment(ServerKind.NATSFLEET, tmp_path_factory.mktemp("detours")) as fleet:
        for name, listen in zip(("n1", "n2"), routes, strict=True):
            config = f'server_tags: {name}\ncluster {{ name: HUB, listen: "{listen}", routes: [{urls}] }}\n'
            if name == "n2":
                config += f'leafnodes {{ listen: "{leaf_address}", compression: off }}\n{WEBSOCKET}{mqtt_block()}'
            else:
                config += "fleet { routers: 2 }\n"
            fleet.start(name, config + ACCOUNTS + fleet.jetstream(name, "domain: hub"))
        remote = f'{{ url: "nats://link:link@{leaf_address}", account: APP }}'
        accounts = f"accounts {{ APP {{ users: [{users(HUB_API, is_remote=True).replace('USER', 'app')}] }} }}\n"
        fleet.start("leaf", f"{accounts}leafnodes {{ remotes: [{remote}] }}\nfleet {{ routers: 2 }}")
        yield {name: fleet[name] for name in fleet.servers}


async def fill(admin, vault):
    """Create the streams, unless an earlier test has."""
    await eventually(admin.is_available, within_s=30)
    if await admin.try_api("STREAM.INFO.CANARY"):
        return
    schedules = {"allow_direct": True, "allow_msg_schedules": True, "allow_rollup_hdrs": True}
    await admin.create_stream_when_ready("JOBS", subjects=["jobs.*"], **schedules, **ON_N1)
    await admin.create_stream("ORDERS", subjects=["orders.>"], **ON_N1)
    await admin.create_stream("KV_settings", subjects=["$KV.settings.>"], max_msgs_per_subject=1, **ON_N1)
    await admin.create_stream("WORK", subjects=["work"], retention="workqueue", **ON_N1)
    await vault.create_stream("VAULT", subjects=["vault.>", "exported.>", "inner.>"], **ON_N1)
    await vault.create_stream("FEED", subjects=["feed.>"], **ON_N1)
    await admin.create_consumer("JOBS", "puller")
    await admin.create_consumer("WORK", "worker", ack_wait=3600 * 10**9)
    for subject in ("jobs.seed", "orders.first", "$KV.settings.price", "work"):
        await admin.publish(subject)
    await admin.publish("jobs.private", b"", "Nats-Schedule: @every 1000h", "Nats-Schedule-Target: jobs.later")
    await vault.publish("vault.first")
    await admin.pull("WORK", "worker")
    await admin.next_delivery()
    await admin.create_stream("CANARY", subjects=["canary.>"], **ON_N1)


async def describe(admin, vault):
    """Return everything that no user may change."""
    streams = [await admin.state(name) for name in ("ORDERS", "KV_settings", "WORK")]
    worker = await admin.api("CONSUMER.INFO.WORK.worker")
    jobs = (await admin.api("STREAM.INFO.JOBS", subjects_filter=">"))["state"]["subjects"]
    jobs.pop("jobs.in", None)
    return streams, await vault.state("VAULT"), worker["ack_floor"], worker["num_ack_pending"], jobs


async def respond(service):
    """Answer each request with an empty body, and flow control as client libraries do."""
    while item := await service.next_item(within_s=600):
        if item.startswith((b"MSG", b"HMSG")):
            request = parse_message(item)
            stalled = request.header.partition(b"Nats-Consumer-Stalled: ")[2].partition(b"\r")[0].decode()
            if to := request.reply or stalled:
                await service.send(f"PUB {to} 0\r\n\r\n".encode())


@asynccontextmanager
async def administration(servers):
    async with (
        jetstream_client(servers["n1"], "admin") as admin,
        jetstream_client(servers["n1"], "vault") as vault,
        raw_client(servers["n1"]) as careful,
        raw_client(servers["n1"]) as mighty,
        trio.open_nursery() as nursery,
    ):
        await fill(admin, vault)
        for service, user in ((careful, "service"), (mighty, "admin")):
            await service.connect(headers=True, **{"user": user, "pass": user})
            await service.subscribe("services.echo")
            nursery.start_soon(respond, service)
        for server in ("n2", "leaf"):
            async with jetstream_client(servers[server], "admin") as remote:
                await remote.wait_for_stream_interest("canary.probe")

                async def is_answered(remote=remote):
                    return b"503" not in (await remote.request("services.echo")).header

                await eventually(is_answered)
        yield admin, vault
        nursery.cancel_scope.cancel()


async def send_all(client, user, attempts):
    await client.connect(headers=True, **{"user": user, "pass": user})
    await client.send(b"".join(attempt.encode() for attempt in attempts) + b"PING\r\n")
    while (item := await client.next_item()) != b"PONG\r\n":
        assert item.startswith((b"-ERR 'Permissions Violation", b"INFO")), item


def over_nats(server, prefix, connect=raw_client):
    async def send(servers, number, attempts):
        async with connect(servers[server]) as client:
            await send_all(client, f"{prefix}{number}", attempts)

    return send


async def over_restricted_link(servers, number, attempts):
    async with leaf_peer(servers["n2"]) as leaf:
        await leaf.join(next(NAMES), **{"user": f"link{number}", "pass": f"link{number}"})
        await leaf.send(b"".join(attempt.encode("LMSG") for attempt in attempts))
        assert not [line for line in await leaf.read_until_pong() if line.startswith(b"-ERR")]


def connect_packet(user, will=None):
    flags, body = 0b1100_0010, field(next(NAMES))
    if will is not None:
        flags |= 0b100
        properties = will.mqtt_properties()
        body += varint(len(properties)) + properties + field(will.subject.replace(".", "/")) + field(will.payload)
    return packet(0x10, field("MQTT") + bytes([5, flags, 0, 0, 0]) + body + field(user) + field(user))


def over_mqtt(qos, correlation=b""):
    async def send_until_closed(mqtt, attempts):
        while attempts:
            attempt = attempts.pop(0)
            topic, properties = attempt.subject.replace(".", "/"), attempt.mqtt_properties(correlation=correlation)
            await mqtt.send(mqtt.publish_packet(topic, attempt.payload, qos=qos, properties=properties))
            if not qos:
                await mqtt.send(packet(0xC0))
            if (await mqtt.next_packet())[0] != (PUBACK if qos else 0xD0):
                return
        # The session relays the responses to requests with correlation data only while it lasts.
        await mqtt.send(mqtt.publish_packet("canary/last", b"", qos=1))
        await mqtt.next_packet()

    async def send(servers, number, attempts):
        attempts = list(attempts)
        while attempts:
            async with raw_mqtt(servers["n2"], version=5) as mqtt:
                await mqtt.send(connect_packet(f"app{number}"))
                assert (await mqtt.next_packet())[0] == CONNACK
                await send_until_closed(mqtt, attempts)

    return send


async def as_wills(servers, number, attempts):
    for attempt in attempts:
        async with raw_mqtt(servers["n2"], version=5) as mqtt:
            await mqtt.send(connect_packet(f"app{number}", attempt))
            assert (await mqtt.next_packet())[0] == CONNACK


PATHS = {
    "nats": (over_nats("n2", "app"), API),
    "nats_with_two_routers": (over_nats("n1", "app"), API),
    "websocket": (over_nats("n2", "app", websocket_client), API),
    "mqtt_qos_0": (over_mqtt(0), API),
    "mqtt_qos_1_with_correlation": (over_mqtt(1, b"c"), API),
    "mqtt_will": (as_wills, API),
    "import": (over_nats("n2", "guest"), IMPORTED_API),
    "user_of_a_leafnode": (over_nats("leaf", "app"), HUB_API),
    "leafnode": (over_restricted_link, HUB_API),
}


@pytest.mark.parametrize("path", PATHS)
async def test_single_permission_changes_nothing_else(servers, path):
    send, api = PATHS[path]
    async with administration(servers) as (admin, vault), raw_client(servers["n1"]) as subscriber:
        # A push consumer delivers only while its subject has a subscriber without wildcards.
        await subscriber.connect(**{"user": "admin", "pass": "admin"})
        for target in TARGETS:
            await subscriber.send(f"SUB {target} {next(NAMES)}\r\n".encode())
        before = await describe(admin, vault)
        expected = {}
        for number, permission in enumerate(PERMISSIONS):
            if path.startswith("mqtt") and permission.endswith(".NONE"):
                continue  # A refusal can take a connection of its own, and the other calls stand for these.
            attempts = []
            for detour in DETOURS:
                if detour.permission != permission:
                    continue
                attempts += [detour.attempt(target, next(NAMES), api=api) for target in TARGETS]
                if detour.arrives:
                    canary = f"canary.{next(NAMES)}"
                    attempts.append(detour.attempt(canary, next(NAMES), api=api))
                    expected[canary] = permission
                    await subscriber.send(f"SUB {canary} {next(NAMES)}\r\n".encode())
            await send(servers, number, attempts)

        for canary, permission in expected.items():
            await eventually(
                lambda canary=canary: admin.try_api("STREAM.MSG.GET.CANARY", last_by_subj=canary),
                what=f"the message that {permission} sends to a permitted subject",
            )
        assert await describe(admin, vault) == before


def user_with(permission):
    return f"app{PERMISSIONS.index(permission)}"


async def request_as(server, user, attempt):
    """Return the JSON response, and skip the `-ERR` that comes with a refusal."""
    async with raw_client(server) as client:
        await client.connect(headers=True, **{"user": user, "pass": user})
        await client.subscribe(inbox := f"_INBOX.{next(NAMES)}")
        await client.send(attempt._replace(reply=inbox).encode())
        while (item := await client.next_item()).startswith(b"-ERR"):
            pass
        return parse_message(item).json()


def with_dead_letters(target, api):
    name = next(NAMES)
    config = {"durable_name": name, "ack_policy": "explicit", "metadata": {TARGET_KEY: target}}
    return Attempt(f"{api}.CONSUMER.CREATE.JOBS.{name}", json.dumps({"stream_name": "JOBS", "config": config}).encode())


@pytest.mark.parametrize(("server", "prefix", "api"), [("n2", "app", API), ("n2", "guest", IMPORTED_API)])
async def test_dead_letter_stream_must_be_writable(servers, server, prefix, api):
    user = user_with(CREATE_CONSUMER).replace("app", prefix)
    async with administration(servers):
        assert "error" not in await request_as(servers[server], user, with_dead_letters("CANARY", api))
        for target, missing in (("ORDERS", "orders.>"), ("LATER", "$JS.API.STREAM.UPDATE.LATER")):
            error = (await request_as(servers[server], user, with_dead_letters(target, api)))["error"]
            assert error == {
                "code": 403,
                "err_code": 10003,
                "description": f'permissions violation: the dead letter stream needs permission to publish to "{missing}"',
            }


async def test_user_of_a_leafnode_names_no_dead_letter_stream_that_its_server_cannot_see(servers):
    async with administration(servers):
        response = await request_as(servers["leaf"], user_with(CREATE_CONSUMER), with_dead_letters("ORDERS", HUB_API))
        assert response["error"]["description"].endswith('"$JS.hub.API.STREAM.UPDATE.ORDERS"')


async def take_snapshot(admin, name):
    """Return the request that restores a stream, and the chunks of its archive."""
    inbox = f"_INBOX.{next(NAMES)}"
    await admin.client.subscribe(inbox, sid=inbox)
    started = await admin.api(f"STREAM.SNAPSHOT.{name}", deliver_subject=inbox)
    chunks = []
    while (message := await admin.client.expect_message()).payload:
        chunks.append(message.payload)
    return json.dumps({"config": started["config"], "state": started["state"]}).encode(), chunks


@pytest.mark.parametrize(
    ("server", "prefix", "api"), [("n2", "app", API), ("leaf", "app", HUB_API), ("n2", "guest", IMPORTED_API)]
)
@pytest.mark.parametrize(
    ("settings", "is_refused"),
    [({}, False), ({"deliver_subject": "orders.new"}, True), ({"metadata": {TARGET_KEY: "ORDERS"}}, True)],
    ids=["pull", "push", "dead_letters"],
)
async def test_restore_brings_no_consumer_that_publishes(servers, server, prefix, api, settings, is_refused):
    async with administration(servers) as (admin, _):
        await admin.create_stream("NONE")
        await admin.create_consumer("NONE", "restored", **settings)
        request, chunks = await take_snapshot(admin, "NONE")
        await admin.api("STREAM.DELETE.NONE")
        user = user_with(f"{API}.STREAM.RESTORE.NONE").replace("app", prefix)
        started = await request_as(servers[server], user, Attempt(f"{api}.STREAM.RESTORE.NONE", request))
        for chunk in chunks:
            await eventually(lambda chunk=chunk: is_taken(admin, started["deliver_subject"], chunk))
        response = (await admin.request(started["deliver_subject"])).json()
        await admin.try_api("STREAM.DELETE.NONE")
        assert ("STREAM.UPDATE.*" in response.get("error", {}).get("description", "")) == is_refused, response
        assert ("error" in response) == is_refused


async def is_taken(admin, subject, chunk):
    return b"503" not in (await admin.request(subject, chunk)).header


@pytest.mark.parametrize("server", ["n1", "n2", "leaf"])
@pytest.mark.parametrize("inbox", ["_INBOX.a.1", "_INBOX_eu.a.1", "replies.a.1"])
async def test_ordinary_inbox_needs_no_permission(servers, server, inbox):
    user = user_with("services.echo")
    async with (
        administration(servers),
        raw_client(servers["n1"]) as watcher,
        raw_client(servers[server]) as client,
    ):
        await watcher.connect(**{"user": "admin", "pass": "admin"})
        await watcher.subscribe(">")
        await client.connect(**{"user": user, "pass": user})
        await client.subscribe(inbox)
        await client.send(Attempt("services.echo", reply=inbox).encode())
        assert (await client.expect_message()).subject == inbox


async def test_deliver_subject_may_have_subscribers_on_another_node(servers):
    async with administration(servers) as (admin, _), jetstream_client(servers["n2"], "admin") as remote:
        await admin.client.subscribe("workers.push", sid="push")

        async def has_interest():
            await remote.send("workers.push")
            await remote.client.send(b"PING\r\n")
            return await remote.client.next_item() == b"PONG\r\n"

        await eventually(has_interest)
        detour = next(each for each in DETOURS if each.permission == CREATE_CONSUMER)
        attempt = detour.attempt("workers.push", next(NAMES))
        assert "error" not in await request_as(servers["n2"], user_with(CREATE_CONSUMER), attempt)


@pytest.mark.parametrize("subject", ["$JS.API.STREAM.PURGE.ORDERS", ACK, "$JS.hub.API.INFO", "$JS.EVENT.x", "_R_.a"])
async def test_no_user_delivers_to_the_servers_own_subjects(servers, subject):
    async with administration(servers) as (admin, _):
        await admin.expect_api_error(
            "CONSUMER.CREATE.JOBS", 10112, stream_name="JOBS", config={"deliver_subject": subject}
        )
        await admin.expect_api_error("STREAM.SNAPSHOT.JOBS", 10015, deliver_subject=subject)


async def test_inbox_may_be_recorded_but_leads_to_no_other_stream(fleet):
    guest = '{ user: guest, password: guest, permissions { publish: "$JS.API.INFO" } }'
    fleet.start(
        "n1", fleet.jetstream("n1") + f"authorization {{ users: [{{ user: admin, password: admin }}, {guest}] }}"
    )
    async with jetstream_client(fleet["n1"], "admin") as admin, jetstream_client(fleet["n1"], "guest") as guest:
        await admin.create_stream("ORDERS", subjects=["*.orders"], no_ack=True)
        await admin.create_stream("RESPONSES", subjects=["_INBOX.recorded.>"], no_ack=True)
        await guest.client.send(Attempt("$JS.API.INFO", reply="_INBOX.orders").encode())
        await guest.client.expect_err('Permissions Violation for Publish with Reply of "_INBOX.orders"')
        await guest.client.send(Attempt("$JS.API.INFO", reply="_INBOX.recorded.1").encode())
        await admin.wait_for_messages("RESPONSES", 1)


async def test_leafnode_acknowledges_only_with_permission(servers):
    async with administration(servers) as (admin, vault), leaf_peer(servers["n2"]) as leaf:
        before = await describe(admin, vault)
        await leaf.join(next(NAMES), **{"user": "link0", "pass": "link0"})
        canary = f"canary.{next(NAMES)}"
        await leaf.send(Attempt(ACK, b"+ACK").encode("LMSG") + Attempt(canary).encode("LMSG"))
        await eventually(lambda: admin.try_api("STREAM.MSG.GET.CANARY", last_by_subj=canary))
        assert await describe(admin, vault) == before
