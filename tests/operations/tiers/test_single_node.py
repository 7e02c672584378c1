"""A tiered stream on one node with a directory: its readers, its removals, its limits and its failures."""

import shutil

import pytest

from tests.kit.console import column, load_page, problems, until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.operations.backup.commands import Commands, flip_bit
from tests.operations.tiers.tiered import (
    TIERED,
    WAIT_S,
    consume,
    find_text,
    format_accounts,
    format_tier,
    get_payload,
    list_objects,
    list_payloads,
    make_payload,
    publish,
    read_metric,
    start_node,
    wait_for_metric,
    wait_until_tiered,
)


@pytest.fixture
def cold(tmp_path):
    (tmp_path / "cold").mkdir()
    return tmp_path / "cold"


async def fill(server, stream="S", count=100, **config):
    async with jetstream_client(server, "app") as js:
        await js.create_stream(stream, metadata=TIERED, **config)
        await publish(js, stream, 1, count)
    await wait_until_tiered(server, stream, count)


async def stop(fleet, name):
    fleet[name].stop()
    del fleet.servers[name]


async def test_settings_that_rule_out_a_tier_are_refused_with_the_reason(fleet, cold):
    server = start_node(fleet, "n1", cold, limits="tiers: [cold, warm], max_file: 1MB")
    async with jetstream_client(server, "app") as js, jetstream_client(server, "other") as other:
        for config, cause in (
            ({"storage": "memory"}, "a memory stream"),
            ({"allow_msg_counter": True}, "a counter stream"),
            ({"metadata": {"natsfleet.tier": "Cold"}}, "must be the name of a tier"),
            ({"metadata": {"natsfleet.tier": "warm"}}, 'there is no tier "warm"'),
            ({"metadata": TIERED | {"natsfleet.tier.keep_local": "a week"}}, "must be a duration"),
        ):
            assert cause in await js.expect_api_error(
                "STREAM.CREATE.S", 10052, **{"name": "S", "metadata": TIERED} | config
            )
        assert "has not been given" in await other.expect_api_error("STREAM.CREATE.S", 10052, name="S", metadata=TIERED)
        await js.create_stream("S", metadata=TIERED, max_bytes=1 << 40)
        await js.expect_api_error("STREAM.UPDATE.S", 10047, name="S", max_bytes=1 << 40)

        config = format_accounts("tiers: [cold, warm]") + fleet.jetstream("n1")
        fleet.reload("n1", "server_name: n1\n" + config + format_tier(cold.parent))
        await eventually(lambda: "not supported for fleet tiers cold url" in server.log_text())
        warm = format_tier(cold).replace("cold {", f'warm {{ url: "{cold}" }}, cold {{')
        fleet.reload("n1", "server_name: n1\n" + config + warm)
        await eventually(lambda: js.try_api("STREAM.CREATE.W", name="W", metadata={"natsfleet.tier": "warm"}))


async def test_readers_and_removals_cover_both_tiers(fleet, cold, tmp_path):
    await fill(start_node(fleet, "n1", cold), allow_direct=True)
    assert find_text(cold, b"message 000050")
    fleet.restart("n1")
    server = fleet["n1"]
    await wait_until_tiered(server, "S", 100)
    async with jetstream_client(server, "app") as js:
        assert (await js.state("S"))["messages"] == 100
        assert await get_payload(js, "S", 50) == make_payload(50)
        assert (await js.request("$JS.API.DIRECT.GET.S", b'{"seq":7}')).payload == make_payload(7)
        assert await consume(js, "S", 100) == list_payloads(1, 100)
        assert await consume(js, "S", 25, filter_subject="S.1") == list_payloads(1, 100)[::4]
        await js.api("STREAM.CREATE.M", name="M", mirror={"name": "S"})
        await js.wait_for_messages("M", 100)
        assert await consume(js, "M", 100) == list_payloads(1, 100)
        await js.api("STREAM.DELETE.M")
        assert await read_metric(server, "tier_cache_bytes") > 0
        assert await read_metric(server, "jetstream_storage_bytes") == 0
        assert column((await load_page(server, "storage"))["Tiers"], 2) == ["up"]
        assert "Tier" in await load_page(server, "stream", account="APP", stream="S")

        response = await js.request("$JS.API.STREAM.MSG.DELETE.S", b'{"seq":50}', within_s=WAIT_S)
        assert response.json().get("success"), response.payload
        assert not find_text(cold, b"message 000050") and not find_text(fleet.folder / "n1", b"message 000050")
        assert await get_payload(js, "S", 51) == make_payload(51)

        commands = Commands(tmp_path, server)
        await commands.run("backup")
        await js.api("STREAM.PURGE.S", seq=61)
        await eventually(lambda: not find_text(cold, b"message 000001"), within_s=WAIT_S)
        assert await consume(js, "S", 40) == list_payloads(61, 100)
        await js.api("STREAM.DELETE.S")
        await eventually(lambda: [path.name for path in cold.glob("*/*")] == ["stamp"], within_s=WAIT_S)
        await wait_for_metric(server, "tier_cache_bytes", 0)
        await commands.run("restore")
        await wait_until_tiered(server, "S", 100)
        assert await consume(js, "S", 99) == list_payloads(1, 49) + list_payloads(51, 100)
    assert not [each for each in await problems(server) if each["kind"].startswith("Tier")]


@pytest.mark.long
async def test_stream_that_is_larger_than_its_disk_quota_is_restored(fleet, cold, tmp_path):
    fleet.extend_config = lambda config: config.replace("32KB", "256KB")
    server = start_node(fleet, "n1", cold)
    async with jetstream_client(server, "app") as js:
        await js.create_stream("S", metadata=TIERED)
        for seq in range(300):
            await js.publish("S.a", make_payload(seq) * 55)
    await Commands(tmp_path, server).run("backup")
    small = start_node(fleet, "small", cold, limits="tiers: cold, max_file: 24MB, max_tiered: 1GB")
    await Commands(tmp_path, small).run("restore")
    async with jetstream_client(small, "app") as js:
        assert (await js.state("S"))["bytes"] > 30 << 20
        assert await get_payload(js, "S", 1) == make_payload(0) * 55


async def test_account_at_its_limit_keeps_its_messages_on_the_disk(fleet, cold):
    server = start_node(fleet, "n1", cold, limits="tiers: cold, max_tiered: 10KB")
    await fill(server, count=10)
    assert "max_tiered" in (await until_problem(server, "LimitNear"))["title"]
    objects = list_objects(cold)
    async with jetstream_client(server, "app") as js:
        await publish(js, "S", 11, 50)
        await eventually(lambda: read_metric(server, "tier_stream_lag_seconds"), within_s=WAIT_S)
    assert list_objects(cold) == objects
    fleet.reload("n1", "server_name: n1\n" + format_accounts() + fleet.jetstream("n1") + format_tier(cold))
    await wait_until_tiered(server, "S", 50)


async def test_readers_wait_for_a_tier_that_is_away_or_damaged(fleet, cold, tmp_path):
    await fill(start_node(fleet, "n1", cold, jetstream="key: secret"), count=40)
    assert not find_text(cold, b"message 0000")
    await stop(fleet, "n1")
    first, *_, last = list_objects(cold)
    tool = Commands(tmp_path, None, environment={"JS_KEY": "secret"}).tool
    verify = "store", "verify", str(fleet.folder / "n1")
    assert f"checked {len(list_objects(cold))} objects" in (await tool.run(*verify)).out
    flip_bit(first, 100)
    last.rename(tmp_path / "last")
    result = await tool.run(*verify, fails=True)
    assert result.code == 1 and "does not match its checksum" in result.out and "is missing" in result.out
    cold.rename(tmp_path / "away")
    assert (await tool.run(*verify, fails=True)).code == 2
    await tool.run(*verify, "--local-only")

    fleet.restart("n1")
    server = fleet["n1"]
    async with jetstream_client(server, "app") as js, jetstream_client(server, "app") as reader:
        await publish(js, "S", 41, 42)
        assert await get_payload(js, "S", 42) == make_payload(42)
        assert str(cold) not in await js.expect_api_error("STREAM.MSG.GET.S", 10077, seq=1)
        await reader.create_consumer("S", "C", ack_policy="none")
        await reader.pull("S", "C", {"batch": 42})
        assert "does not exist" in (await until_problem(server, "TierDown"))["cause"]
        (tmp_path / "away").rename(cold)
        await until_problem(server, "TierObjectUnreadable")
        flip_bit(first, 100)
        (tmp_path / "last").rename(last)
        received = [(await reader.client.expect_message(within_s=WAIT_S)).payload for _ in range(42)]
        assert received == list_payloads(1, 42)
    await wait_until_tiered(server, "S", 42)


async def test_copy_of_a_store_leaves_the_objects_of_its_original_alone(fleet, cold):
    await fill(start_node(fleet, "n1", cold), count=40)
    await stop(fleet, "n1")
    originals = {path: path.read_bytes() for path in list_objects(cold)}
    shutil.copytree(fleet.folder / "n1", fleet.folder / "copy")
    copy = start_node(fleet, "copy", cold)
    await eventually(lambda: "these stores are a copy" in copy.log_text(), within_s=WAIT_S)
    async with jetstream_client(copy, "app") as js:
        await eventually(lambda: len(list_objects(cold)) > len(originals), within_s=WAIT_S)
        await wait_for_metric(copy, "tier_stream_foreign_objects", 0)
        assert await consume(js, "S", 40) == list_payloads(1, 40)
        await js.api("STREAM.DELETE.S")
    await eventually(lambda: list_objects(cold) == list(originals), within_s=WAIT_S)
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"], "app") as js:
        await publish(js, "S", 41, 41)
        await wait_until_tiered(fleet["n1"], "S", 41)
        assert await consume(js, "S", 41) == list_payloads(1, 41)
    assert "these stores are a copy" not in fleet["n1"].log_text()
    assert all(path.read_bytes() == data for path, data in originals.items())
