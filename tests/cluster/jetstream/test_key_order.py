"""Consumers that are ordered by key: their settings, the how-to, dead letters, backups and migration."""

import os
import re
from pathlib import Path

import pytest
import trio

from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.dead_letters import TARGET_KEY, read_payloads
from tests.kit.eventually import pace
from tests.kit.jetstream import jetstream_client
from tests.kit.key_order import ORDER_KEY, acknowledge, create_ordered, take_available
from tests.kit.monitoring import get
from tests.kit.servers import REPOSITORY, ServerKind, find_natsfleet, running_server
from tests.kit.tools import find_tool
from tests.simulator.scenarios import simulated, simulated_cluster


@pytest.fixture
def server(fleet):
    fleet.start("n1", fleet.jetstream("n1"), monitoring=True)
    return fleet["n1"]


async def expect_refusal(js, **config):
    config = {"durable_name": "C", "ack_policy": "explicit", **config}
    return await js.expect_api_error("CONSUMER.CREATE.S.C", 10012, stream_name="S", config=config)


async def test_commands_of_the_how_to_give_its_output(server, tmp_path):
    page = (REPOSITORY / "docs/howto/order-by-key.md").read_text()
    script = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL)).replace(":8222", f":{server.monitor_port}")
    variables = {
        "PATH": f"{Path(find_tool('nats')).parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "XDG_CONFIG_HOME": str(tmp_path),
        "NATS_URL": f"nats://127.0.0.1:{server.client_port}",
    }
    output = (await trio.run_process(["sh", "-ec", script], env=variables, capture_stdout=True)).stdout.decode()
    shown = "".join(re.findall(r"```text\n(.*?)```", page, re.DOTALL))
    deliveries = re.compile(r"^(?:alice|bob) \w+$", re.MULTILINE)
    assert deliveries.findall(output) == deliveries.findall(shown) == ["alice created", "bob created", "bob paid"]
    assert shown.splitlines()[-1] in output.replace('\\"', '"')


async def test_invalid_keys_are_refused(server):
    async with jetstream_client(server) as js:
        await js.create_stream("S")
        for key, advice in [
            *(
                (key, "must be subject, tokens:POSITIONS or header:NAME")
                for key in ("", "Subject", "subject:", "token:1")
            ),
            *(
                (f"tokens{rest}", "token positions from 1 to 255")
                for rest in ("", ":0", ":1,", ":256", ":1" + ",1" * 16)
            ),
            *((f"header{rest}", "takes a header name") for rest in (":", ": Id", ":Id:", ":Id\n", ":" + "x" * 256)),
        ]:
            assert advice in await expect_refusal(js, metadata={ORDER_KEY: key})
        assert ORDER_KEY in await expect_refusal(js, metadata={"natsfleet.order_key": "subject"})
        assert "explicit ack policy" in await expect_refusal(js, metadata={ORDER_KEY: "subject"}, ack_policy="all")


async def test_update_keeps_the_position_and_cannot_change_the_key_or_the_filter(server):
    async with jetstream_client(server) as js:
        await create_ordered(js, "xxy")
        assert list(await take_available(js)) == [1, 3]
        for metadata in ({}, {ORDER_KEY: "tokens:1"}):
            assert "cannot be added, changed or removed" in await expect_refusal(js, metadata=metadata)
        assert "filters" in await expect_refusal(js, metadata={ORDER_KEY: "subject"}, filter_subject="S.x")
        await js.create_consumer("S", "C", metadata={ORDER_KEY: "subject"}, max_ack_pending=5)
        await acknowledge(js, 1)
        assert list(await take_available(js)) == [2]


async def test_dead_letters_free_their_key_in_order(server):
    async with jetstream_client(server) as js:
        await js.create_stream("DEAD")
        await js.create_stream("S", retention="workqueue")
        await js.create_consumer("S", "C", max_deliver=2, metadata={ORDER_KEY: "subject", TARGET_KEY: "DEAD"})
        for payload in (b"1", b"2", b"3"):
            await js.publish("S.x", payload)
        for payload, response in ((b"1", b"-NAK"), (b"1", b"-NAK"), (b"2", b"+TERM"), (b"3", b"+ACK")):
            await js.pull("S", "C", 1)
            message = await js.next_delivery()
            assert message.payload == payload
            await js.ack(message, response)
        await js.wait_for_messages("S", 0)
        assert await read_payloads(js, "DEAD") == [b"1", b"2"]


async def test_why_stall_names_the_message_of_a_blocking_key_and_not_the_key(server):
    key = "secret"
    async with jetstream_client(server) as js:
        await js.create_stream("S")
        await js.create_consumer("S", "C", metadata={ORDER_KEY: "header:Id"})
        for value in (key, "idle", key, key):
            await js.publish("S.x", b"", f"Id: {value}")
        assert list(await take_available(js)) == [1, 2]
        await js.pull("S", "C", 1)
        await js.api("CONSUMER.INFO.S.C")
        report = (await get(server, "/why/stall?stream=S")).json()
    assert report["consumers"][0]["blocking_keys"] == [{"key": "", "stream_seq": 1, "deliveries": 1, "waiting": 2}]
    assert "because the key of every waiting message has an unacknowledged one" in report["sentence"]
    assert "blocking keys are that of sequence 1 (delivered 1 time), for whose ack at least 2" in report["sentence"]
    assert key not in str(report)


async def pass_over_without_pending(js):
    """Leave 2 to 70 undelivered, and 1 and 71 acknowledged."""
    await create_ordered(js, "x" * 70 + "y")
    for message in (await take_available(js)).values():
        await js.ack(message)


async def check_passed_over(js):
    info = await js.api("CONSUMER.INFO.S.C")
    assert (info["ack_floor"]["stream_seq"], info["delivered"]["stream_seq"], info["num_pending"]) == (1, 71, 69)
    for seq in range(2, 71):
        assert list(await take_available(js)) == [seq]
        await acknowledge(js, seq)
    assert list(await take_available(js)) == []


async def test_backup_restores_the_position_and_loses_nothing_on_nats_server(server, tmp_path):
    async with jetstream_client(server) as js:
        await pass_over_without_pending(js)
        snapshot = await take_snapshot(js, "S")
        await js.api("STREAM.DELETE.S")
        assert "error" not in await restore(js, snapshot.archive, snapshot)
        await check_passed_over(js)
    config = f'jetstream {{ store_dir: "{tmp_path}/other" }}'
    async with running_server(ServerKind.NATS_SERVER, config=config) as other, jetstream_client(other) as js:
        assert "error" not in await restore(js, snapshot.archive, snapshot)
        assert list(await take_available(js)) == list(range(2, 72))


async def test_migration_keeps_the_position(fleet, server):
    fleet.start("n2", fleet.jetstream("n2"))
    async with jetstream_client(server) as js:
        await pass_over_without_pending(js)
    source, target = (f"nats://127.0.0.1:{fleet[name].client_port}" for name in ("n1", "n2"))
    await trio.run_process([find_natsfleet(), "migrate", "--from", source, "--to", target], cwd=fleet.folder)
    async with jetstream_client(fleet["n2"]) as js:
        await check_passed_over(js)


async def test_incremental_backup_keeps_the_position(server, tmp_path):
    place = [str(tmp_path / "backup"), "--server", f"nats://127.0.0.1:{server.client_port}"]
    async with jetstream_client(server) as js:
        await pass_over_without_pending(js)
        await trio.run_process([find_natsfleet(), "backup", *place])
        await trio.run_process([find_natsfleet(), "restore", *place, "--replace"])
        await check_passed_over(js)


async def test_key_stays_busy_until_a_slow_worker_has_answered(server):
    async with jetstream_client(server) as js:
        await js.create_stream("S")
        await js.create_consumer("S", "C", metadata={ORDER_KEY: "subject"}, ack_wait=2 * 10**9)
        for _ in range(2):
            await js.publish("S.a")
        slow = (await take_available(js))[1]
        await js.pull("S", "C")
        await js.ack(await js.next_delivery())
        assert await take_available(js) == {}
        await js.ack(slow)
        assert list(await take_available(js)) == [2]


@simulated
async def test_leader_that_is_lost_has_given_no_key_to_a_worker_without_its_successor_knowing():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        await js.wait_for_stream_interest("S.x")
        await js.create_consumer("S", "C", metadata={ORDER_KEY: "subject"}, ack_wait=600 * 10**9)
        leader = (await js.api("STREAM.INFO.S"))["cluster"]["leader"]
        async with cluster.client(leader) as first, cluster.client("n2" if leader == "n1" else "n1") as second:
            await pace(3, why="the leader has subscribed to the pull requests")
            await first.publish("S.x")
            with cluster.isolate(leader):
                await first.pull("S", "C", {"batch": 1, "expires": 20 * 10**9})
                await pace(15, why="another node takes over")
                assert list(await take_available(second)) == [1]
            status = await first.client.expect_message()
            assert (status.reply, status.header.split()[1:2]) == ("", [b"409"]), status
