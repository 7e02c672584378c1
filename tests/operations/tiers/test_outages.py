"""What a client and an operator see during an outage of the tier."""

import json

import pytest
import trio

from tests.kit.console import problems, until_problem
from tests.kit.http_api import ApiClient, problem_type
from tests.kit.jetstream import jetstream_client
from tests.operations.backup.commands import Commands
from tests.operations.tiers.tiered import (
    TIERED,
    format_accounts,
    get_payload,
    make_payload,
    publish,
    start_node,
    wait_until_tiered,
)

HTTP_API = 'http_api { listen: "127.0.0.1:-1" }, '


async def test_unreadable_messages_are_not_taken_for_absent_or_for_a_full_store(fleet, tmp_path):
    cold = tmp_path / "cold"
    cold.mkdir()
    fleet.extend_config = lambda config: config.replace("tier_object_bytes", HTTP_API + "tier_object_bytes")
    server = start_node(fleet, "n1", cold)
    async with jetstream_client(server, "app") as js:
        await js.create_stream("KV_B", subjects=["$KV.B.>"], max_msgs_per_subject=1, metadata=TIERED)
        await js.publish("$KV.B.key", b"value")
    await wait_until_tiered(server, "KV_B", 1)
    cold.rename(tmp_path / "away")
    fleet.restart("n1")
    server = fleet["n1"]
    await wait_until_tiered(server, "KV_B", 1)
    responses = {}

    def get(path):
        with ApiClient(server) as api:
            responses[path] = api.get(path)

    async with trio.open_nursery() as nursery:
        for path in "kv/B", "streams/KV_B/messages/1", "streams/KV_B/messages?start=all&wait=2":
            nursery.start_soon(trio.to_thread.run_sync, get, path)
    assert "caught-up" not in responses["streams/KV_B/messages?start=all&wait=2"].text
    assert problem_type(responses["kv/B"]) == "503 unavailable"
    assert problem_type(responses["streams/KV_B/messages/1"]) == "503 unavailable"
    await until_problem(server, "TierDown")
    assert "PublishesRefused" not in [problem["kind"] for problem in await problems(server)]


async def test_node_reports_the_tiers_that_its_configuration_lacks(fleet, tmp_path):
    cold = tmp_path / "cold"
    cold.mkdir()
    server = start_node(fleet, "n1", cold)
    async with jetstream_client(server, "app") as js:
        await js.create_stream("S", metadata=TIERED)
        await publish(js, "S", 1, 5)
    await wait_until_tiered(server, "S", 5)
    fleet.kill("n1")
    fleet.start("n1", format_accounts() + fleet.jetstream("n1"), monitoring=True)
    server = fleet["n1"]
    assert "the tier cold" in (await until_problem(server, "TierDown"))["title"]

    # The stream no longer names the tier, but its messages are still there.
    async with jetstream_client(server, "app") as js:
        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"])
    fleet.restart("n1")
    assert "the tier cold" in (await until_problem(fleet["n1"], "TierDown"))["title"]


async def start_without_objects(fleet, tmp_path):
    """Return a node whose stream has five messages in a tier that is away."""
    cold = tmp_path / "cold"
    cold.mkdir()
    server = start_node(fleet, "n1", cold)
    async with jetstream_client(server, "app") as js:
        await js.create_stream("S", metadata=TIERED)
        await publish(js, "S", 1, 5)
    await wait_until_tiered(server, "S", 5)
    cold.rename(tmp_path / "away")
    return server


async def test_export_names_the_tier_before_its_client_times_out(fleet, tmp_path):
    async with jetstream_client(await start_without_objects(fleet, tmp_path), "app") as js:
        await js.send("$JS.API.STREAM.EXPORT.S", b'{"view": "messages", "first": 1, "last": 5}')
        error = (await js.client.expect_message(9)).json()["error"]
    assert error["err_code"] == 10077
    assert 'the tier "cold"' in error["description"]


@pytest.mark.long
async def test_backup_fails_with_the_cause(fleet, tmp_path):
    server = await start_without_objects(fleet, tmp_path)
    assert 'the tier \\"cold\\"' in json.dumps(await Commands(tmp_path, server).run("backup", fails=True))


async def test_copies_get_new_messages_while_their_last_one_is_unreadable(fleet, tmp_path):
    cold = tmp_path / "cold"
    cold.mkdir()
    server = start_node(fleet, "n1", cold)
    async with jetstream_client(server, "app") as js:
        await js.create_stream("S", metadata=TIERED)
        await js.api("STREAM.CREATE.MIRROR", name="MIRROR", mirror={"name": "S"})
        await js.api("STREAM.CREATE.SOURCE", name="SOURCE", sources=[{"name": "S"}])
        await publish(js, "S", 1, 5)
        for copy in "MIRROR", "SOURCE":
            await js.wait_for_messages(copy, 5)
    await wait_until_tiered(server, "S", 5)
    cold.rename(tmp_path / "away")
    fleet.restart("n1")
    await wait_until_tiered(fleet["n1"], "S", 5)
    async with jetstream_client(fleet["n1"], "app") as js:
        await publish(js, "S", 6, 7)
        for copy in "MIRROR", "SOURCE":
            await js.wait_for_messages(copy, 7, within_s=8)
            assert await get_payload(js, copy, 6) == make_payload(6)
