"""`fleet { stamp_publishers }`: what the stamp says, and where it survives."""

from __future__ import annotations

import json
from urllib.parse import parse_qs

import pytest
import trio
from paho.mqtt.packettypes import PacketTypes

from tests.kit.auth_callout import CalloutService, callout_config
from tests.kit.dead_letters import create_streams, read_stream, respond
from tests.kit.edge_hub import EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block, jetstream_client
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.mqtt import mqtt_block, mqtt_clients, properties
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, expect_start_failure, find_natsfleet, running_server
from tests.kit.stamps import FORGED, NAME, encode_publish, read_stamps

ACCOUNTS = """
accounts {
  APP {
    jetstream: enabled
    users: [{ user: till, password: till }, { user: office, password: office }, { user: "a&user=b c\\r\\né", password: p }]
    imports: [{ service: { account: BANK, subject: pay } }]
  }
  BANK { users: [{ user: bank, password: bank }], exports: [{ service: pay, response_type: chunked }] }
  SYS {}
}
system_account: SYS
"""
STAMPED = "fleet { stamp_publishers: [APP, BANK] }\n"
TILL = "account=APP&user=till"
FORGERY = header_block(f"{NAME}: {FORGED}", "A: b")


@pytest.fixture
def server(fleet):
    fleet.start("n1", ACCOUNTS + STAMPED + fleet.jetstream("n1") + mqtt_block())
    return fleet["n1"]


async def connect(dial, server, user, password="", **options):
    client = await dial(server)
    return await client.connect(**{"headers": True, "user": user, "pass": password or user, **options})


async def own_stamps(client, headers=FORGERY):
    await client.subscribe("own", sid="own")
    await client.send(encode_publish("own", b"x", headers))
    return read_stamps(await client.expect_message())


async def test_stamp_replaces_a_forged_one_and_a_client_without_headers_gets_the_payload(server, dial):
    office, plain = await connect(dial, server, "office"), await connect(dial, server, "office", headers=False)
    for client in (office, plain):
        await client.subscribe("orders")
    await (await connect(dial, server, "till")).send(encode_publish("orders", b"one", FORGERY))
    assert (await office.expect_message()).header == header_block("A: b", f"{NAME}: {TILL}")
    await plain.expect(b"MSG orders 1 3\r\none\r\n")
    await (await connect(dial, server, "till", headers=False)).publish("orders", b"two")
    assert (await office.expect_message()).header == header_block(f"{NAME}: {TILL}")


async def test_no_client_sets_the_claim_of_a_site(server, dial):
    claim = "Natsfleet-Site-Claim"
    office = await connect(dial, server, "office")
    await office.subscribe("t")
    till = await connect(dial, server, "till")
    await till.send(encode_publish("t", b"x", header_block(f"{claim}: {FORGED}", f"{claim.lower()}:{FORGED}", "A: b")))
    assert (await office.expect_message()).header == header_block("A: b", f"{NAME}: {TILL}")
    async with mqtt_clients(5) as mqtt:
        device = await mqtt(server, user="till", password="till")
        await device.subscribe("t", 0)
        device.send("t", b"x", UserProperty=[(claim, FORGED), (f" {claim}", FORGED)])
        assert b"forged" not in (await office.expect_message()).header
        await till.send(encode_publish("t", b"x", header_block(f"Nmqtt-Property: {claim}={FORGED}")))
        assert [each.properties.UserProperty for each in await device.take(2)] == [[(NAME, TILL)]] * 2


async def test_claim_of_a_site_is_removed_in_an_account_without_stamps(fleet, dial):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    till = await connect(dial, fleet["n1"], "till")
    await till.subscribe("t")
    await till.send(encode_publish("t", b"x", header_block(f"Natsfleet-Site-Claim: {FORGED}", "A: b")))
    assert (await till.expect_message()).header == header_block("A: b")


async def test_name_stays_one_value(server, dial):
    (stamp,) = await own_stamps(await connect(dial, server, "a&user=b c\r\né", "p"))
    assert parse_qs(stamp) == {"account": ["APP"], "user": ["a&user=b c\r\né"]}


@pytest.mark.parametrize(
    "login",
    [
        "",
        "authorization { token: secret }",
        "accounts { SYS { users: [{ user: s, password: s }] } }, system_account: SYS",
    ],
)
async def test_claimed_name_is_not_stated(dial, login):
    async with running_server(ServerKind.NATSFLEET, config=f'{login}\nfleet {{ stamp_publishers: ["$G"] }}') as server:
        claimed = {} if "SYS" in login else {"user": "admin", "auth_token": "secret"}
        assert await own_stamps(await (await dial(server)).connect(headers=True, **claimed)) == ["account=$G"]


async def test_auth_callout_names_the_user(dial):
    async with running_server(
        ServerKind.NATSFLEET, config=callout_config() + "fleet { stamp_publishers: APP }"
    ) as server:
        service = await CalloutService(await connect(dial, server, "service")).open()
        for name in ("bob", ""):
            request = await service.start_login(client := await dial(server), user="alice", headers=True)
            await service.reply(request, request.admit(top={"name": name}))
            assert await own_stamps(client) == [f"account=APP&user={name or request.nats['user_nkey']}"]


async def test_jwt_account_opts_in_with_a_tag(dial):
    operator, account, user = Issuer("operator"), Issuer("account"), Issuer("user")
    claims = account_jwt(account, operator, tags=["natsfleet:stamp-publishers"])
    config = operator_config(operator) + "resolver: MEMORY\n" + resolver_preload_config({account: claims})
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        client = await dial(server)
        await client.connect(headers=True, jwt=user_jwt(user, account), sig=user.sign(client.info["nonce"]))
        assert await own_stamps(client) == [f"account={account.public}&user={user.public}"]


async def test_reload_applies_to_open_connections(fleet, dial):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    till = await connect(dial, fleet["n1"], "till")
    assert await own_stamps(till) == []
    for more, expected in ((STAMPED, [TILL]), ("", [])):

        async def is_applied(expected=expected):
            await till.send(encode_publish("own", b"x") * 3)
            return [read_stamps(await till.expect_message()) for _ in range(3)] == [expected] * 3

        fleet.reload("n1", f"server_name: n1\n{ACCOUNTS}{fleet.jetstream('n1')}{more}")
        await eventually(is_applied)


@pytest.mark.parametrize(
    ("config", "error"),
    [
        ("fleet { stamp_publishers: [AP] }", 'stamp_publishers names the unknown account "AP"'),
        ("fleet { stamp_publishers: [SYS] }", "cannot name the system account"),
        (STAMPED + "no_header_support: true", "needs headers"),
    ],
)
def test_setting_that_cannot_work_is_refused(config, error):
    assert error in expect_start_failure(ServerKind.NATSFLEET, config=ACCOUNTS + config)[1]


async def test_service_and_requester_see_each_other_and_an_empty_chunk_ends_the_response(server, dial):
    till, bank = await connect(dial, server, "till"), await connect(dial, server, "bank")
    await till.subscribe("inbox")
    await bank.subscribe("pay")
    await till.publish("pay", b"5", reply="inbox")
    request = await bank.expect_message()
    assert read_stamps(request) == [TILL]
    for chunk in (b"paid", b"", b"late"):
        await bank.publish(request.reply, chunk)
    responses = [await till.expect_message() for _ in range(2)]
    assert [(each.payload, read_stamps(each)) for each in responses] == [
        (payload, ["account=BANK&user=bank"]) for payload in (b"paid", b"")
    ]
    await till.ping_pong()


async def test_stamp_survives_storage_sources_dead_letters_and_a_backup(server, tmp_path):
    async def run_tool(command):
        login = [f"--server=127.0.0.1:{server.client_port}", "--user=office", "--password=office"]
        await trio.run_process([find_natsfleet(), command, tmp_path / "backup", "--stream=COPY", *login])

    async with jetstream_client(server, "office") as office, jetstream_client(server, "till") as till:
        await create_streams(office, retention="limits", allow_direct=True)
        await office.create_stream("COPY", sources=[{"name": "JOBS"}])
        await office.api("STREAM.CREATE.MIRROR", name="MIRROR", mirror={"name": "JOBS"})
        await till.publish("JOBS.a", b"job", f"{NAME}: {FORGED}")
        await till.publish("JOBS.a", b"x" * till.client.info["max_payload"])
        assert read_stamps(await office.request("$JS.API.DIRECT.GET.JOBS", json.dumps({"seq": 1}).encode())) == [TILL]
        await respond(office, b"-NAK", b"-NAK")
        for name, count in (("COPY", 2), ("MIRROR", 2), ("DEAD", 1)):
            await office.wait_for_messages(name, count)
        await run_tool("backup")
        await office.api("STREAM.DELETE.COPY")
        await run_tool("restore")
        for name in ("JOBS", "COPY", "MIRROR", "DEAD"):
            assert {tuple(read_stamps(each)) for each in await read_stream(office, name)} == {(TILL,)}, name


def read_mqtt_stamps(message):
    return [value for name, value in getattr(message.properties, "UserProperty", []) if name.lower() == NAME.lower()]


async def test_mqtt_messages_wills_and_retained_messages_are_stamped(server, dial):
    forged = [(NAME, FORGED), (NAME.lower(), FORGED), (f" {NAME}", FORGED)]
    will = {
        "topic": "t/will",
        "payload": b"gone",
        "qos": 1,
        "properties": properties(PacketTypes.WILLMESSAGE, UserProperty=forged),
    }
    nats = await connect(dial, server, "office")
    await nats.subscribe("t.*")
    async with mqtt_clients(5) as mqtt:
        live, stored = [await mqtt(server, user="office", password="office") for _ in range(2)]
        await live.subscribe("t/+", 0)
        await stored.subscribe("t/+", 2)
        till = await mqtt(server, user="till", password="till", will=will)
        old = await mqtt(server, user="till", password="till", version=4)
        old.send("t/old", b"x")
        till.send("t/0", b"x", UserProperty=forged)
        for qos in (1, 2):
            await till.publish(f"t/{qos}", b"x", qos, retain=True, UserProperty=forged)
        till.cut()
        native = await connect(dial, server, "till")
        for asked in ([], ["Nmqtt-Qos: 1"]):
            block = header_block(f"Nmqtt-Property: {NAME}={FORGED}", f"{NAME.lower()}: {FORGED}", *asked)
            await native.send(encode_publish("t.nats", b"x", block))
        for client in (live, stored):
            assert [read_mqtt_stamps(each) for each in await client.take(7)] == [[TILL]] * 7
        assert [read_stamps(await nats.expect_message()) for _ in range(7)] == [[TILL]] * 7
        late = await mqtt(server, user="office", password="office")
        await late.subscribe("t/+", 1)
        assert [read_mqtt_stamps(each) for each in await late.take(2)] == [[TILL]] * 2


async def test_hub_names_the_enrolled_site_and_the_site_believes_its_hub(fleet):
    hub = await EdgeHub(fleet, more='fleet { stamp_publishers: ["$G"] }').wait_ready()
    site = await hub.enrol("shop")
    async with jetstream_client(fleet["n1"]) as center, jetstream_client(site) as shop:
        await shop.publish("events.shop.door", b"open", f"{NAME}: {FORGED}")
        await center.wait_for_messages("EVENTS_shop", 1)
        assert [read_stamps(each) for each in await read_stream(center, "EVENTS_shop")] == [["account=$G&site=shop"]]
        await center.publish("$KV.settings.colour", b"blue")
        await shop.wait_for_messages("KV_settings", 1)
        assert [read_stamps(each) for each in await read_stream(shop, "KV_settings")] == [["account=$G"]]


async def test_message_that_fills_max_payload_crosses_a_leafnode_without_its_stamp(fleet, dial):
    address = fleet.addresses("hub")["hub"]
    common = 'max_payload: 1000\nfleet { stamp_publishers: ["$G"] }\n'
    fleet.start("hub", f'{common}leafnodes {{ listen: "{address}" }}')
    remote = f'max_payload: 1000\nleafnodes {{ remotes: [{{ url: "nats://{address}" }}], reconnect: 1 }}'
    near = await (await dial(fleet["hub"])).connect(headers=True, no_responders=True)
    async with running_server(ServerKind.NATS_SERVER, config=remote) as leaf, raw_client(leaf) as far:
        await (await far.connect(headers=True)).subscribe("big")
        await near.subscribe("inbox")

        async def is_answered():
            await near.send(b"PUB big inbox 0\r\n\r\nPING\r\n")
            if (is_reachable := await near.next_item() == b"PONG\r\n") is False:
                await near.expect(b"PONG\r\n")
            return is_reachable

        await eventually(is_answered, within_s=30)
        await far.expect_message()
        await near.subscribe("big", sid="2")
        await near.send(encode_publish("big", b"x" * 1000) + encode_publish("big", b"small"))
        assert [read_stamps(await near.expect_message()) for _ in range(2)] == [["account=$G"]] * 2
        assert [read_stamps(await far.expect_message()) for _ in range(2)] == [[], ["account=$G"]]


async def test_schedule_that_samples_a_subject_publishes_as_its_own_author(server):
    async with jetstream_client(server, "office") as office, jetstream_client(server, "till") as till:
        await office.create_stream("S", allow_msg_schedules=True)
        await office.publish("S.source", b"approved")
        await till.publish(
            "S.plan", b"", "Nats-Schedule: @every 1s", "Nats-Schedule-Source: S.source", "Nats-Schedule-Target: S.job"
        )
        await eventually(lambda: office.try_api("STREAM.MSG.GET.S", last_by_subj="S.job"), within_s=30)
        job = next(each for each in await read_stream(office, "S") if each.subject == "S.job")
        assert (job.payload, read_stamps(job)) == (b"approved", [TILL])


async def test_stamp_does_not_count_against_max_msg_size(server):
    async with jetstream_client(server, "till") as till:
        await till.create_stream("S", max_msg_size=30)
        await till.api("STREAM.CREATE.MIRROR", name="MIRROR", mirror={"name": "S"}, max_msg_size=30)
        for headers, room in (((), 30), (("A: b",), 30 - len(header_block("A: b")))):
            assert "error" not in await till.publish("S.a", b"x" * room, *headers)
            assert (await till.publish("S.a", b"x" * (room + 1), *headers))["error"]["err_code"] == 10054
        await till.wait_for_messages("MIRROR", 2)


async def test_response_that_echoes_the_stamp_can_fill_max_payload(server, dial):
    """nats-py's `respond` sends the headers of the request back."""
    till, echo = await connect(dial, server, "till"), header_block(f"{NAME}: account=APP&user=office")
    await till.subscribe("own")
    await till.send(encode_publish("own", b"x" * till.info["max_payload"], echo))
    assert read_stamps(await till.expect_message()) == [TILL]
    await till.send(encode_publish("own", b"x" * (till.info["max_payload"] + 1), echo))
    await till.expect_err_and_close("Maximum Payload Violation")
