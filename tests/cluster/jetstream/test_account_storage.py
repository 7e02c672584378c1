"""An account's storage limits hold for its streams on all nodes together."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.conftest import Dial
from tests.kit.deployments import Deployment, deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_superclusters import WAIT_S, Supercluster
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind
from tests.kit.tenants import OPERATOR, full_resolver, log_in_to_jetstream, log_in_to_system, push

ACCOUNT_LIMITS_EXCEEDED = 10002
COUNTS = {"streams": -1, "consumer": -1}
UNLIMITED = {"disk_storage": -1, "mem_storage": -1, **COUNTS}
FLAT = {"disk_storage": 10_000, "mem_storage": 10_000, **COUNTS}


def start_cluster(fleet: Deployment, accounts: dict[Issuer, dict[str, Any]]) -> None:
    config = full_resolver({account: account_jwt(account, OPERATOR, limits=accounts[account]) for account in accounts})
    routes = [f"127.0.0.1:{port}" for port in free_ports(3)]
    urls = ", ".join(f'"nats://{route}"' for route in routes)
    for name, route in zip("abc", routes, strict=True):
        cluster = f'server_tags: [{name}]\ncluster {{ name: C, listen: "{route}", routes: [{urls}] }}'
        fleet.start(name, config + fleet.jetstream(name) + cluster)


async def create(js: JetStreamClient, name: str, node: str = "", **config: Any) -> None:
    await js.create_stream_when_ready(name, **config, **({"placement": {"tags": [node]}} if node else {}))
    await js.wait_for_stream_interest(f"{name}.a")


async def store(js: JetStreamClient, stream: str, size: int) -> None:
    assert "error" not in await js.publish(f"{stream}.a", bytes(size))


async def wait_for_room(js: JetStreamClient, stream: str, size: int, *, fits: bool) -> None:
    """Wait until a message of this size fits, or no longer fits. The probes are deleted again."""

    async def is_as_expected() -> bool:
        ack = await js.publish(f"{stream}.a", bytes(size))
        if "error" in ack:
            assert ack["error"]["err_code"] == ACCOUNT_LIMITS_EXCEEDED
            return not fits
        await js.api(f"STREAM.MSG.DELETE.{stream}", seq=ack["seq"], no_erase=True)
        return fits

    await eventually(is_as_expected, within_s=WAIT_S)


async def test_limits_cover_all_nodes(server_kind: ServerKind, tmp_path: Path, dial: Dial) -> None:
    flat, tiered = Issuer("account"), Issuer("account")
    tier = {"disk_storage": 10_000, **COUNTS}
    with deployment(server_kind, tmp_path) as fleet:
        start_cluster(fleet, {flat: FLAT, tiered: {"tiered_limits": {"R1": tier, "R3": tier}}})
        js = await log_in_to_jetstream(await dial(fleet["a"]), flat)
        for storage, field in (("file", "storage"), ("memory", "memory")):
            here, there, third = (f"{storage}-{node}" for node in "abc")
            for name in (here, there, third):
                await create(js, name, name[-1], storage=storage)
            await store(js, here, 1000)
            await store(js, there, 4000)
            await store(js, third, 4000)
            await wait_for_room(js, here, 2000, fits=False)

            async def is_reported(field: str = field) -> bool:
                return 9000 < int((await js.api("INFO"))[field]) < 9200

            await eventually(is_reported, within_s=WAIT_S)
            await js.api(f"STREAM.PURGE.{there}")
            await wait_for_room(js, here, 4000, fits=True)
            await js.api(f"STREAM.DELETE.{third}")
            await wait_for_room(js, here, 8000, fits=True)

        # A flat limit counts every replica: 1000 + 3 * 2000 are stored.
        await create(js, "R3", num_replicas=3)
        await store(js, "R3", 2000)
        await wait_for_room(js, "R3", 1100, fits=False)
        await wait_for_room(js, "R3", 800, fits=True)
        await wait_for_room(js, "file-a", 3000, fits=False)

        js = await log_in_to_jetstream(await dial(fleet["a"]), tiered)
        for name in "ab":
            await create(js, name, name)
            await store(js, name, 4000)
        await create(js, "R3", num_replicas=3)
        await store(js, "R3", 8000)
        await wait_for_room(js, "a", 2000, fits=False)
        await wait_for_room(js, "a", 1000, fits=True)


async def test_pushed_limit_counts_what_is_already_stored(fleet: Deployment, dial: Dial) -> None:
    account = Issuer("account")
    start_cluster(fleet, {account: UNLIMITED})
    js = await log_in_to_jetstream(await dial(fleet["a"]), account)
    for name in "bc":
        await create(js, name, name)
    await store(js, "c", 8000)
    await push(await log_in_to_system(await dial(fleet["a"])), account, servers=3, limits=FLAT)
    await wait_for_room(js, "b", 4000, fits=False)
    await wait_for_room(js, "b", 1000, fits=True)


async def test_usage_outlasts_restarts_moves_and_outages(fleet: Deployment, dial: Dial) -> None:
    account = Issuer("account")
    start_cluster(fleet, {account: FLAT})
    js = await log_in_to_jetstream(await dial(fleet["a"]), account)
    await create(js, "SMALL", "b")
    await create(js, "LARGE", "a")
    await store(js, "LARGE", 8000)

    fleet.restart("b")
    await js.wait_for_stream_interest("SMALL.a")
    await wait_for_room(js, "SMALL", 4000, fits=False)

    await js.api("STREAM.UPDATE.LARGE", name="LARGE", subjects=["LARGE.>"], placement={"tags": ["c"]})

    async def has_moved() -> bool:
        cluster = (await js.try_api("STREAM.INFO.LARGE")).get("cluster", {})
        return cluster.get("leader") == "c" and not cluster.get("replicas")

    await eventually(has_moved, within_s=WAIT_S)
    await wait_for_room(js, "SMALL", 1000, fits=True)
    fleet.kill("c")

    async def is_reported() -> bool:
        return bool((await js.try_api("INFO")).get("storage", 0) > 8000)

    await eventually(is_reported, within_s=WAIT_S)
    assert (await js.publish("SMALL.a", bytes(4000)))["error"]["err_code"] == ACCOUNT_LIMITS_EXCEEDED


async def test_limits_cover_a_supercluster(fleet: Deployment, dial: Dial) -> None:
    account, sites = Issuer("account"), Supercluster(fleet, A=1, B=2)
    for node in ("a1", "b1", "b2"):
        sites.start(node, accounts=full_resolver({account: account_jwt(account, OPERATOR, limits=FLAT)}))
    await sites.wait_for_group("A", "B")
    js = await log_in_to_jetstream(await dial(fleet["a1"]), account)
    for name in "AB":
        await create(js, name, placement={"cluster": name})
    await store(js, "B", 8000)
    await wait_for_room(js, "A", 4000, fits=False)
