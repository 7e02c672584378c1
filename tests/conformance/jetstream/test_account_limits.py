"""JetStream account limits and their errors."""

from __future__ import annotations

import signal

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import ServerKind, running_server
from tests.kit.system_client import system_client

CONFIG = """
server_name: n1
jetstream { store_dir: $FOLDER/js, max_mem: 100K, max_file: 100K }
accounts {
  CAREFUL {
    jetstream: {
      max_mem: 10K, max_file: 10K, max_streams: 2, max_consumers: 1, max_ack_pending: 5, max_bytes_required: true,
      disk_max_stream_bytes: 5K
    }
    users: [ { user: careful, password: x } ]
  }
  FULL { jetstream: { max_mem: 1K, max_file: 1K }, users: [ { user: full, password: x } ] }
  LARGE { jetstream: enabled, users: [ { user: large, password: x } ] }
  SYS { users: [ { user: sys, password: sys } ] }
}
system_account: SYS
"""


async def connect_as(shared_server: StartServer, login: Dial, name: str) -> JetStreamClient:
    """Return a JetStream API client for user `name`."""
    client = await login(shared_server(CONFIG), user=name, **{"pass": "x"}, headers=True, no_responders=True)
    return await JetStreamClient(client).open()


async def test_account_limits_are_enforced(shared_server: StartServer, login: Dial) -> None:
    js = await connect_as(shared_server, login, "careful")
    expected = "account requires a stream config to have max bytes set"
    assert await js.expect_api_error("STREAM.CREATE.A", 10113, name="A") == expected
    limit_error = "stream max bytes exceeds account limit max stream bytes"
    assert await js.expect_api_error("STREAM.CREATE.A", 10122, name="A", max_bytes=6000) == limit_error
    await js.create_stream("A", max_bytes=3000)
    await js.create_stream("B", max_bytes=4000)
    assert (
        await js.expect_api_error("STREAM.CREATE.C", 10027, name="C", max_bytes=1)
        == "maximum number of streams reached"
    )
    assert (await js.api("INFO"))["reserved_storage"] == 7000
    config = {"name": "C", "ack_policy": "explicit", "max_ack_pending": 6}
    await js.expect_api_error("CONSUMER.CREATE.A.C", 10121, stream_name="A", config=config)
    await js.create_consumer("A", "C")
    config = {"name": "D", "ack_policy": "explicit"}
    assert (
        await js.expect_api_error("CONSUMER.CREATE.A.D", 10026, stream_name="A", config=config)
        == "maximum consumers limit reached"
    )


async def test_full_account_rejects_publish(shared_server: StartServer, login: Dial) -> None:
    js = await connect_as(shared_server, login, "full")
    await js.create_stream("S")
    await js.publish("S.a", b"x" * 500)
    error = (await js.publish("S.a", b"x" * 600))["error"]
    assert (error["code"], error["err_code"], error["description"]) == (
        400,
        10002,
        "resource limits exceeded for account",
    )
    assert (await js.state("S"))["messages"] == 1

    async with system_client(shared_server(CONFIG)) as system:
        assert (await system.request("$JS.API.ACCOUNT.PURGE.FULL"))["initiated"]

    async def is_empty() -> bool:
        return bool((await js.api("INFO"))["streams"] == 0)

    await eventually(is_empty, what="the streams to be deleted")


@pytest.mark.parametrize(
    ("storage", "err_code", "description"),
    [
        ("file", 10047, "insufficient storage resources available"),
        ("memory", 10028, "insufficient memory resources available"),
    ],
)
async def test_reservation_cannot_exceed_server_capacity(
    shared_server: StartServer, login: Dial, storage: str, err_code: int, description: str
) -> None:
    js = await connect_as(shared_server, login, "large")
    assert (
        await js.expect_api_error("STREAM.CREATE.S", err_code, name="S", storage=storage, max_bytes=200_000)
        == description
    )


async def test_lowered_account_limit_overrides_stream_limit(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config=CONFIG.replace("max_consumers: 1", "max_consumers: 5")) as server:
        client = await login(server, user="careful", **{"pass": "x"}, headers=True, no_responders=True)
        js = await JetStreamClient(client).open()
        await js.create_stream("A", max_bytes=1000, max_consumers=5)
        await js.create_consumer("A", "C")
        server.write_config(CONFIG)
        server.signal(signal.SIGHUP)

        async def is_lowered() -> bool:
            return bool((await js.try_api("INFO")).get("limits", {}).get("max_consumers") == 1)

        await eventually(is_lowered)
        await js.expect_api_error("CONSUMER.CREATE.A.D", 10026, stream_name="A", config={"durable_name": "D"})
