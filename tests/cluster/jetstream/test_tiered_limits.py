"""An account JWT's limits by replica count, in a cluster."""

from __future__ import annotations

from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_superclusters import WAIT_S, Supercluster
from tests.kit.jwts import Issuer, account_jwt, operator_config, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.ports import free_ports

TIERS = {
    "R1": {"disk_storage": 1000, "streams": 1, "consumer": -1, "max_bytes_required": True},
    "R3": {"disk_storage": 5000, "streams": 2, "consumer": 1, "max_ack_pending": 7, "disk_max_stream_bytes": 4000},
}


async def log_in(client, account):
    user = Issuer("user")
    await client.connect(jwt=user_jwt(user, account), sig=user.sign(client.info["nonce"]), headers=True)
    return await JetStreamClient(client).open()


async def test_each_replica_count_has_its_own_limits(server_kind, tmp_path, dial):
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    jwts = {
        system: account_jwt(system, operator),
        account: account_jwt(account, operator, limits={"tiered_limits": TIERS}),
    }
    config = operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    routes = [f"127.0.0.1:{port}" for port in free_ports(3)]
    urls = ", ".join(f'"nats://{route}"' for route in routes)
    with deployment(server_kind, tmp_path) as fleet:
        for name, route in zip("abc", routes, strict=True):
            cluster = f'cluster {{ name: C, listen: "{route}", routes: [{urls}] }}'
            fleet.start(name, config + fleet.jetstream(name) + cluster)
        js = await log_in(await dial(fleet["a"]), account)
        await js.create_stream_when_ready("A", num_replicas=3, max_bytes=3000)

        for code, stream in (
            (10120, {"num_replicas": 2}),
            (10113, {}),
            (10047, {"max_bytes": 1001}),
            (10122, {"num_replicas": 3, "max_bytes": 4001}),
            (10047, {"num_replicas": 3, "max_bytes": 2001}),
        ):
            await js.expect_api_error("STREAM.CREATE.NO", code, name="NO", **stream)
        await js.create_stream("B", num_replicas=3)
        await js.create_stream("ONE", max_bytes=1000)
        await js.expect_api_error("STREAM.CREATE.NO", 10027, name="NO", num_replicas=3)
        await js.expect_api_error("STREAM.UPDATE.A", 10120, name="A", subjects=["A.>"], num_replicas=2)
        assert "error" in await js.api_unchecked("STREAM.UPDATE.A", name="A", subjects=["A.>"], max_bytes=3000)

        assert (await js.create_consumer("A", "C"))["config"]["max_ack_pending"] == 7
        await js.expect_api_error("CONSUMER.CREATE.A.D", 10026, stream_name="A", config={"durable_name": "D"})
        await js.wait_for_stream_interest("B.a")
        assert (await js.publish("B.a", bytes(4000)))["seq"] == 1

        async def is_counted():
            info = await js.api("INFO")
            return info["tiers"]["R3"]["storage"] == 3 * 4033 and info

        info = await eventually(is_counted, within_s=WAIT_S)
        assert (info["storage"], info["reserved_storage"]) == (3 * 4033, 4000)
        assert (await js.publish("B.a", bytes(4000)))["error"]["err_code"] == 10002
        assert {name: (tier["streams"], tier["reserved_storage"]) for name, tier in info["tiers"].items()} == {
            "R1": (1, 1000),
            "R3": (2, 3000),
        }


async def test_pushed_tiers_apply_on_nodes_without_clients_of_the_account(fleet, dial):
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    sites = Supercluster(fleet, A=1, B=2)
    for node in ("a1", "b1", "b2"):
        config = (
            f'operator: "{operator_jwt(operator, system_account=system.public)}"\n'
            f'resolver {{ type: full, dir: "{fleet.folder / f"jwt-{node}"}" }}\n'
        )
        sites.start(node, accounts=config + resolver_preload_config({system: account_jwt(system, operator)}))
    await sites.wait_for_group("A", "B")
    admin = await log_in(await dial(fleet["a1"]), system)

    async def push(disk_storage):
        tiers = {"R1": {"streams": -1}, "R2": {"disk_storage": disk_storage, "streams": -1, "consumer": -1}}
        token = account_jwt(account, operator, limits={"tiered_limits": tiers})
        await admin.send("$SYS.REQ.CLAIMS.UPDATE", token.encode())
        assert [(await admin.client.expect_message(WAIT_S)).json()["data"]["code"] for _ in range(3)] == [200] * 3

    await push(1000)
    js = await log_in(await dial(fleet["a1"]), account)
    await js.create_stream_when_ready("S", num_replicas=2)
    await js.wait_for_stream_interest("S.a")
    assert (await js.publish("S.a", bytes(600)))["seq"] == 1
    assert (await js.publish("S.a", bytes(600)))["error"]["err_code"] == 10002
    await js.expect_api_error("STREAM.UPDATE.S", 10047, name="S", subjects=["S.>"], num_replicas=1)
    await push(5000)
    assert (await js.publish("S.a", bytes(600)))["seq"] == 2


async def test_consumer_counts_in_the_tier_of_its_own_replicas(server_kind, tmp_path, dial):
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    tiers = {
        f"R{replicas}": {"disk_storage": 5000, "streams": 1, "consumer": count} for replicas, count in ((1, 3), (3, 1))
    }
    jwts = {
        system: account_jwt(system, operator),
        account: account_jwt(account, operator, limits={"tiered_limits": tiers}),
    }
    config = operator_config(operator, system_account=system.public) + resolver_preload_config(jwts)
    routes = [f"127.0.0.1:{port}" for port in free_ports(3)]
    urls = ", ".join(f'"nats://{route}"' for route in routes)
    with deployment(server_kind, tmp_path) as fleet:
        for name, route in zip("abc", routes, strict=True):
            cluster = f'cluster {{ name: C, listen: "{route}", routes: [{urls}] }}'
            fleet.start(name, config + fleet.jetstream(name) + cluster)
        js = await log_in(await dial(fleet["a"]), account)
        await js.create_stream_when_ready("A", num_replicas=3)
        for replicas, count in ((1, 3), (3, 1)):
            for number in range(count):
                await js.create_consumer("A", f"R{replicas}-{number}", num_replicas=replicas)
            extra = {"durable_name": "NO", "num_replicas": replicas}
            await js.expect_api_error("CONSUMER.CREATE.A.NO", 10026, stream_name="A", config=extra)
        info = await js.api("INFO")
        assert (info["consumers"], info["tiers"]["R1"]["consumers"], info["tiers"]["R3"]["consumers"]) == (4, 3, 1)
