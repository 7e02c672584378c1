"""A tier in S3: the commands of the how-to on SeaweedFS, and a mock that throttles."""

import os
import re
import shutil
from pathlib import Path

import pytest
import trio

from tests.kit.aws_mock import Refusal
from tests.kit.console import until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.s3_server import BUCKET
from tests.kit.servers import REPOSITORY, find_natsfleet
from tests.kit.tools import find_tool
from tests.operations.samples import url
from tests.operations.tiers.tiered import (
    NO_DELAYS,
    TIERED,
    WAIT_S,
    consume,
    list_payloads,
    publish,
    start_node,
    wait_for_metric,
    wait_until_tiered,
)

PAGE = (REPOSITORY / "docs/howto/tiered-storage.md").read_text()
DIRECTORY_TIER, S3_TIER, ACCOUNTS = re.findall(r"```text\n(.*?)```", PAGE, re.DOTALL)
MAKE_DIRECTORY, CREATE, TURN_ON, WATCH, TURN_OFF, BACK_UP, VERIFY, RESTORE, GIVE_UP = re.findall(
    r"```sh\n(.*?)```", PAGE, re.DOTALL
)


class Reader:
    """Follows the page, with its paths and ports replaced."""

    def __init__(self, fleet, folder, environment):
        self._fleet, self._folder, self._environment = fleet, folder, environment

    def start(self, tier):
        tier = tier.replace("/mnt", str(self._folder)).replace("fleet {", f"fleet {{ {NO_DELAYS}")
        tier = tier.replace("messages/production", f"{BUCKET}/{self._folder.name}")
        store = f'jetstream {{ store_dir: "{self._folder}/data" }}\n'
        self._fleet.start("n1", store + tier + ACCOUNTS, monitoring=True, more_environment=self._environment)
        return self._fleet["n1"]

    async def run(self, script):
        tools = f"{Path(find_natsfleet()).parent}:{Path(find_tool('nats')).parent}:{os.environ['PATH']}"
        variables = self._environment | {"PATH": tools, "HOME": str(self._folder)}
        variables["XDG_CONFIG_HOME"] = str(self._folder / ".config")
        script = script.replace("/mnt", str(self._folder))
        if "n1" in self._fleet.servers:
            variables["NATS_URL"] = url(self._fleet["n1"], "shop")
            script = script.replace("localhost:8222", f"127.0.0.1:{self._fleet['n1'].monitor_port}")
        command = ["sh", "-ec", f"exec 2>&1\n{script}"]
        result = await trio.run_process(command, env=variables, cwd=self._folder, capture_stdout=True, check=False)
        assert result.returncode == 0, result.stdout.decode()
        return result.stdout.decode()

    async def fill(self, js):
        await self.run(CREATE)
        await js.create_stream("ORDERS")
        await publish(js, "ORDERS", 1, 60)
        await self.run(TURN_ON)
        await wait_until_tiered(self._fleet["n1"], "ORDERS", 60)
        assert 'stream="SALES"' in await self.run(WATCH)


async def test_how_to_with_a_directory_that_is_lost(fleet, tmp_path):
    reader = Reader(fleet, tmp_path, {})
    await reader.run(MAKE_DIRECTORY)
    server = reader.start(DIRECTORY_TIER)
    async with jetstream_client(server, "shop") as js:
        await reader.fill(js)
        await reader.run(BACK_UP)
        shutil.rmtree(tmp_path / "cold")
        await publish(js, "ORDERS", 61, 62)
        await reader.run(GIVE_UP)
        assert await consume(js, "ORDERS", 2) == list_payloads(61, 62)
        await reader.run(MAKE_DIRECTORY)
        await reader.run(RESTORE)
        await wait_until_tiered(server, "ORDERS", 60)
        assert await consume(js, "ORDERS", 60) == list_payloads(1, 60)


@pytest.mark.long
async def test_how_to_with_s3(fleet, s3, tmp_path):
    def list_objects():
        return [each["path"] for each in s3.bucket.list(tmp_path.name).collect() if not each["path"].endswith("stamp")]

    reader = Reader(fleet, tmp_path, s3.environment)
    async with jetstream_client(reader.start(S3_TIER), "shop") as js:
        await reader.fill(js)
    fleet.servers.pop("n1").stop()
    assert f"checked {len(list_objects())} objects" in await reader.run(VERIFY)
    server = reader.start(S3_TIER)
    async with jetstream_client(server, "shop") as js:
        assert await consume(js, "ORDERS", 60) == list_payloads(1, 60)
        await reader.run(BACK_UP)
        await reader.run(TURN_OFF)
        await wait_for_metric(server, "tier_stream_objects", None, 'stream="ORDERS"')
        assert not list_objects()
        assert await consume(js, "ORDERS", 60) == list_payloads(1, 60)
        await reader.run(RESTORE)
        await wait_until_tiered(server, "ORDERS", 60)
        await js.api("STREAM.DELETE.ORDERS")
        await eventually(lambda: not list_objects(), within_s=WAIT_S)


async def test_uploads_outlast_a_bucket_that_throttles(fleet, aws):
    environment = aws.environment | {"AWS_ACCESS_KEY_ID": "NODE", "AWS_SECRET_ACCESS_KEY": "never-printed"}
    aws.refuse = lambda method, key: Refusal(503, "SlowDown") if method == "PUT" and "stamp" not in key else None
    server = start_node(fleet, "n1", "s3://bucket/a", more_environment=environment)
    async with jetstream_client(server, "app") as js:
        await js.create_stream("S", metadata=TIERED)
        await publish(js, "S", 1, 10)
    assert "SlowDown" in (await until_problem(server, "TierThrottled"))["cause"]
    aws.refuse = lambda method, key: None
    await wait_until_tiered(server, "S", 10)
    assert "never-printed" not in server.log_text() and aws.access_keys == {"NODE"}
