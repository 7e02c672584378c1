"""The messages that come back from a tier must fit the limits, and keep their room until they have arrived."""

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.operations.tiers.tiered import (
    TIERED,
    format_accounts,
    format_tier,
    publish,
    start_node,
    wait_for_metric,
    wait_until_tiered,
)

LIMITS = "tiers: cold, max_tiered: 1GB"
COUNT = 30
"""So many messages take about 60 KB."""


@pytest.fixture
def cold(tmp_path):
    (tmp_path / "cold").mkdir()
    return tmp_path / "cold"


async def turn_off(js, stream, **config):
    """Return the error, or None."""
    response = await js.api_unchecked(f"STREAM.UPDATE.{stream}", name=stream, subjects=[f"{stream}.>"], **config)
    return response.get("error")


async def is_accepted(js, stream, size):
    return "error" not in await js.publish(f"{stream}.a", bytes(size))


@pytest.mark.parametrize(
    ("account_limit", "server_limit", "cause", "err_code"),
    [(", max_file: 100KB", "", "the account has", 10002), ("", "max_file_store: 100KB", "max_file_store", 10023)],
    ids=["account", "server"],
)
async def test_room_for_one_stream_is_given_only_once(fleet, cold, account_limit, server_limit, cause, err_code):
    server = start_node(fleet, "n1", cold, limits=LIMITS + account_limit, jetstream=server_limit)
    errors = {}

    async def record_error(stream):
        async with jetstream_client(server, "app") as own:
            errors[stream] = await turn_off(own, stream)

    async with jetstream_client(server, "app") as js:
        await js.create_stream("PLAIN")
        for stream in "AB":
            await js.create_stream(stream, metadata=TIERED)
            await publish(js, stream, 1, COUNT)
            await wait_until_tiered(server, stream, COUNT)
        away = cold.rename(cold.with_name("away"))
        async with trio.open_nursery() as nursery:
            for stream in "AB":
                nursery.start_soon(record_error, stream)
        refusals = [error for error in errors.values() if error]
        assert [error["err_code"] for error in refusals] == [10047]
        assert cause in refusals[0]["description"]

        assert (await js.publish("PLAIN.a", bytes(50_000)))["error"]["err_code"] == err_code
        assert await is_accepted(js, "PLAIN", 10_000)
        away.rename(cold)
        await wait_for_metric(server, "tier_stream_objects", None, f'stream="{"B" if errors["A"] else "A"}"')
        assert await is_accepted(js, "PLAIN", 25_000)


async def test_every_replica_and_every_node_counts(fleet, cold):
    accounts = format_accounts(f"{LIMITS}, max_file: 300KB")
    settings = ClusterSettings(more=accounts, tags={"n1": "n1", "n2": "n2"}, monitoring=True, user="app")
    cluster = JetStreamCluster(fleet, settings=settings)
    fleet.extend_config = lambda config: config + format_tier(cold)
    cluster.start("n1")
    cluster.start("n2")
    cluster.start("n3", jetstream="max_file_store: 50KB")
    await cluster.wait_listening()
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("S", num_replicas=3, metadata=TIERED)
        await cluster.transfer_leadership("S", to="n1", via="n1")
        await publish(js, "S", 1, COUNT)
        await wait_until_tiered(fleet["n1"], "S", COUNT)
        assert "max_file_store on n3" in (await turn_off(js, "S", num_replicas=3))["description"]

        on_n1 = {"placement": {"tags": ["n1"]}}
        await js.create_stream("ONE", metadata=TIERED, **on_n1)
        await js.create_stream("PLAIN", placement={"tags": ["n2"]})
        await js.wait_for_stream_interest("PLAIN.a")
        await js.api("STREAM.DELETE.S")
        await publish(js, "ONE", 1, COUNT)
        await wait_until_tiered(fleet["n1"], "ONE", COUNT)

        async def accepts_large_message():
            await js.api("STREAM.PURGE.PLAIN")
            return await is_accepted(js, "PLAIN", 280_000)

        async def refuses_large_message():
            return not await accepts_large_message()

        await eventually(accepts_large_message)
        await js.api("STREAM.PURGE.PLAIN")
        cold.rename(cold.with_name("away"))
        assert await turn_off(js, "ONE", **on_n1) is None
        await eventually(refuses_large_message)
