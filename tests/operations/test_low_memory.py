"""A node that is low on memory refuses what would take more, and goes on with the rest."""

import itertools
from contextlib import AsyncExitStack

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.raw_client import raw_client

INSUFFICIENT_RESOURCES = 10023
LIMIT_MIB = 256
SUBJECTS = [f"S.{number:0500}" for number in range(1000)]
BALLAST = bytes(1_000_000)
CLIENTS = 40


async def test_new_subjects_consumers_and_clients_are_refused_until_memory_is_freed(fleet):
    config = fleet.jetstream("n1", "max_memory_store: 1GB")
    fleet.start("n1", config, more_environment={"GOMEMLIMIT": f"{LIMIT_MIB}MiB"})
    node, numbers = fleet["n1"], itertools.count()
    async with jetstream_client(node) as js, AsyncExitStack() as stack:
        await js.create_stream("S")
        await js.create_stream("BALLAST", storage="memory")
        await js.create_consumer("S", "old")
        for subject in SUBJECTS:
            await js.client.publish(subject)
        await js.wait_for_messages("S", len(SUBJECTS))
        for _ in range(LIMIT_MIB):
            assert "error" not in await js.publish("BALLAST.a", BALLAST)

        async def publish_new_subject():
            return (await js.publish(f"S.new{next(numbers)}")).get("error")

        await eventually(publish_new_subject)
        error = await publish_new_subject()
        assert error["err_code"] == INSUFFICIENT_RESOURCES and "low on memory" in error["description"]
        create = {"stream_name": "S", "config": {"durable_name": "new"}}
        assert "low on memory" in await js.expect_api_error("CONSUMER.CREATE.S.new", INSUFFICIENT_RESOURCES, **create)
        assert "low on memory" in await js.expect_api_error("STREAM.CREATE.T", INSUFFICIENT_RESOURCES, name="T")
        assert "error" not in await js.publish(SUBJECTS[0])
        await js.create_consumer("S", "old")

        await eventually(lambda: "refuses new clients" in node.log_text())
        operator = await stack.enter_async_context(jetstream_client(node))
        for _ in range(CLIENTS):
            last = await stack.enter_async_context(raw_client(node))
        await last.expect_err_and_close("maximum connections exceeded: the server is low on memory")

        async def takes_new_subject():
            return not await publish_new_subject()

        await operator.api("STREAM.PURGE.BALLAST")
        await eventually(takes_new_subject)
        await js.api("CONSUMER.CREATE.S.new", **create)
        await eventually(lambda: "accepts new clients again" in node.log_text())
        async with raw_client(node) as client:
            await client.connect()
