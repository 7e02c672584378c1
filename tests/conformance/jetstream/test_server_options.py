"""API queue limits, feature flags, tuning options and tiered limits."""

from __future__ import annotations

import re

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, JetStreamClient, jetstream_client
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.servers import ServerKind, running_server

ACCOUNTS = """
accounts {
    $SYS { users: [{user: sys, password: sys}] }
    A { jetstream { cluster_traffic: owner }, users: [{user: a, password: a}] }
    B { jetstream { cluster_traffic: owner }, users: [{user: b, password: b}] }
}
"""
FLAGS = JETSTREAM + "feature_flags { js_ack_fc_v2: true, js_api_reply_v2: true }\n"
BURST = 500


@pytest.mark.parametrize(("option", "call"), [("info_queue_limit", "INFO"), ("request_queue_limit", "PURGE")])
async def test_full_queue_rejects_only_its_account(option: str, call: str) -> None:
    config = f"jetstream {{ store_dir: $FOLDER/js, {option}: 2 }}{ACCOUNTS}"
    async with (
        running_server(ServerKind.NATSFLEET, config=config) as server,
        jetstream_client(server, "a") as busy,
        jetstream_client(server, "b") as other,
        jetstream_client(server, "sys") as system,
    ):
        await system.client.subscribe("$JS.EVENT.ADVISORY.API.LIMIT_REACHED")
        await system.api_unchecked("INFO")
        for js in (busy, other):
            await js.create_stream("S")
        await busy.client.subscribe("burst", sid="burst")
        await busy.client.send(f"PUB $JS.API.STREAM.{call}.S burst 0\r\n\r\n".encode() * BURST)
        await other.api(f"STREAM.{call}.S")
        codes = [(await busy.client.expect_message()).json().get("error", {}).get("err_code") for _ in range(BURST)]
        assert set(codes) == {None, 10167}
        reported = 0
        while reported < codes.count(10167):
            reported += (await system.client.expect_message()).json()["dropped"]
        assert reported == codes.count(10167)
        await busy.api(f"STREAM.{call}.S")


async def test_tuning_options_warn_once() -> None:
    config = f"jetstream {{ store_dir: $FOLDER/js, meta_compact: 9 }}\nfeature_flags {{ other: true }}{ACCOUNTS}"
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        assert re.findall(r'"(\w+)" has no effect', server.log_text()) == ["meta_compact", "other", "cluster_traffic"]


async def test_cluster_traffic_claim_warns_once() -> None:
    operator, system, *others = Issuer("operator"), *(Issuer("account") for _ in range(3))
    jwts = {account: account_jwt(account, operator, cluster_traffic="owner") for account in (system, *others)}
    config = JETSTREAM + operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        assert server.log_text().count('Claim "cluster_traffic"') == 1


async def test_v2_ack_and_flow_control_subjects(shared_server: StartServer) -> None:
    async with jetstream_client(shared_server(FLAGS)) as js:
        await js.create_stream("S")
        for _ in range(12):
            await js.publish("S.a", bytes(500_000))
        await js.create_consumer("S", "C", deliver_subject="out", flow_control=True, idle_heartbeat=3600 * 10**9)
        await js.client.send(b"SUB out out\r\n")
        kinds: list[str] = []
        while kinds.count("ACK") < 12:
            reply = (await js.client.expect_message()).reply
            assert reply.split(".")[2:6] == ["_", "szMpdrwD", "S", "C"]
            kinds.append(reply.split(".")[1])
            await js.client.send(f"PUB {reply} 0\r\n\r\n".encode())
        assert "FC" in kinds

        async def is_acked() -> bool:
            return bool((await js.api("CONSUMER.INFO.S.C"))["ack_floor"]["stream_seq"] == 12)

        await eventually(is_acked)


async def test_v2_mirror_inbox(shared_server: StartServer) -> None:
    server = shared_server(FLAGS)
    async with jetstream_client(server) as js, connected_client(server, headers=True) as observer:
        await observer.subscribe("$JSC.R.>")
        await observer.ping_pong()
        await js.create_stream("O")
        await js.publish("O.a")
        await js.create_stream("M", subjects=[], mirror={"name": "O"})
        subject = (await observer.expect_message()).subject
        assert re.fullmatch(r"\$JSC\.R\._\.szMpdrwD\.O\.JS_MIRROR_\w+\.\w{8}", subject)
        await js.wait_for_messages("M", 1)


async def test_tiered_limits(server_kind: ServerKind, dial: Dial) -> None:
    operator, system, account, user = Issuer("operator"), Issuer("account"), Issuer("account"), Issuer("user")
    tiers = {"R1": {"disk_storage": 1000, "streams": 2, "consumer": 1}, "R3": {"disk_storage": 5000}}
    jwts = {
        system: account_jwt(system, operator),
        account: account_jwt(account, operator, limits={"tiered_limits": tiers}),
    }
    config = JETSTREAM + operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    async with running_server(server_kind, config=config) as server:
        client = await dial(server)
        await client.connect(jwt=user_jwt(user, account), sig=user.sign(client.info["nonce"]), headers=True)
        js = await JetStreamClient(client).open()
        await js.expect_api_error("STREAM.CREATE.A", 10120, name="A", num_replicas=2)
        await js.expect_api_error("STREAM.CREATE.A", 10047, name="A", max_bytes=1001)
        await js.expect_api_error("STREAM.CREATE.A", 10028, name="A", storage="memory")
        await js.expect_api_error("STREAM.CREATE.A", 10026, name="A", max_consumers=2)
        await js.create_stream("A")
        await js.create_stream("B", max_bytes=100)
        await js.expect_api_error("STREAM.CREATE.C", 10027, name="C")
        await js.create_consumer("A", "C")
        await js.expect_api_error("CONSUMER.CREATE.A.D", 10026, stream_name="A", config={"durable_name": "D"})
        assert (await js.publish("A.a", bytes(600)))["seq"] == 1
        assert (await js.publish("A.a", bytes(600)))["error"]["err_code"] == 10002
        info = await js.api("INFO")
        assert not any(info["limits"].values())
        assert {
            name: (tier["streams"], tier["storage"], tier["reserved_storage"], tier["limits"]["max_storage"])
            for name, tier in info["tiers"].items()
        } == {"R1": (2, 633, 100, 1000), "R3": (0, 0, 0, 5000)}
