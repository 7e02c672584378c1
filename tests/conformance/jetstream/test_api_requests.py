"""JetStream API requests: accounts, domains, missing reply subjects and pagination."""

from __future__ import annotations

import json

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import ServerKind, expect_start_failure

ACCOUNTS = """
server_name: n1
jetstream { store_dir: $FOLDER/js, domain: hub, strict: false }
accounts {
  KEEPS { jetstream: enabled, users: [ { user: keeps, password: x } ], exports: [ { service: "$JS.API.>" } ] }
  GUEST { users: [ { user: guest, password: x } ], imports: [ { service: { account: KEEPS, subject: "$JS.API.INFO" } } ] }
  WILD { users: [ { user: wild, password: x } ], imports: [ { service: { account: KEEPS, subject: "$JS.API.*" } } ] }
  NAMES {
    users: [ { user: names, password: x } ]
    imports: [ { service: { account: KEEPS, subject: "$JS.API.STREAM.NAMES" } } ]
  }
  PLAIN { users: [ { user: plain, password: x } ] }
  SYS { users: [ { user: sys, password: x } ] }
}
system_account: SYS
"""
CONSUMERS_MAX = 1000


async def connect_as(shared_server: StartServer, login: Dial, name: str) -> JetStreamClient:
    """Return a JetStream API client for user `name`."""
    client = await login(shared_server(ACCOUNTS), user=name, **{"pass": "x"}, headers=True, no_responders=True)
    return await JetStreamClient(client).open()


async def test_account_without_jetstream_gets_error(shared_server: StartServer, login: Dial) -> None:
    plain, system = await connect_as(shared_server, login, "plain"), await connect_as(shared_server, login, "sys")
    for call in ("INFO", "STREAM.CREATE.S"):
        assert await plain.expect_api_error(call, 10039, name="S") == "JetStream not enabled for account"
    response = await system.api_unchecked("STREAM.NAMES")
    assert (response["type"], response["error"]["code"], response["error"]["err_code"]) == (
        "io.nats.jetstream.api.v1.system_response",
        503,
        10039,
    )


@pytest.mark.parametrize("user", ["guest", "wild"])
async def test_account_that_imports_account_info_has_no_other_api(
    shared_server: StartServer, login: Dial, user: str
) -> None:
    js = await connect_as(shared_server, login, user)
    assert "limits" in await js.api("INFO")
    for subject in ("$JS.API.CONSUMER.INFO.S.C", "$JS.API.STREAM.NAMES", "$JS.hub.API.STREAM.NAMES"):
        assert (await js.request(subject)).header.startswith(b"NATS/1.0 503"), subject


async def test_account_that_imports_only_other_calls_gets_error(shared_server: StartServer, login: Dial) -> None:
    js = await connect_as(shared_server, login, "names")
    await js.expect_api_error("CONSUMER.INFO.S.C", 10039)


async def test_named_ephemeral_consumer_is_created_once(shared_server: StartServer, login: Dial) -> None:
    js = await connect_as(shared_server, login, "keeps")
    await js.create_stream("TWICE")
    await js.create_stream("LIMITED", consumer_limits={"inactive_threshold": 60 * 10**9})
    for stream, name, action, config, err_code in (
        ("TWICE", "plain", "create", {}, 10148),
        ("TWICE", "upsert", "", {}, None),
        ("TWICE", "timed", "create", {"inactive_threshold": 5 * 10**9}, None),
        ("TWICE", "durable", "create", {"durable_name": "durable"}, None),
        ("LIMITED", "inherited", "create", {}, None),
    ):
        request = {"stream_name": stream, "action": action, "config": {"name": name, **config}}
        await js.api(f"CONSUMER.CREATE.{stream}.{name}", **request)
        second = await js.api_unchecked(f"CONSUMER.CREATE.{stream}.{name}", **request)
        assert second.get("error", {}).get("err_code") == err_code, name
    for stream in ("TWICE", "LIMITED"):
        await js.api(f"STREAM.DELETE.{stream}")


async def test_domain_api_prefix(shared_server: StartServer, login: Dial) -> None:
    js = await connect_as(shared_server, login, "keeps")
    assert (await js.request("$JS.hub.API.INFO")).json()["domain"] == "hub"
    # With `strict: false`, unknown fields are ignored.
    await js.api("STREAM.CREATE.LAX", name="LAX", bogus=1)
    assert (await js.request("LAX", b"x")).payload == b'{"stream":"LAX","domain":"hub","seq":1}'


async def test_no_responders_without_jetstream(shared_server: StartServer, login: Dial) -> None:
    js = await JetStreamClient(await login(shared_server(), headers=True, no_responders=True)).open()
    assert (await js.request("$JS.API.INFO")).header.startswith(b"NATS/1.0 503")


async def test_request_without_reply_is_applied(js: JetStreamClient) -> None:
    await js.client.publish("$JS.API.STREAM.CREATE.QUIET", b'{"name":"QUIET"}')
    await eventually(lambda: js.try_api("STREAM.INFO.QUIET"), what="the stream")


async def test_stream_create_is_idempotent(js: JetStreamClient) -> None:
    first = await js.create_stream("SAME")
    assert (await js.create_stream("SAME"))["created"] == first["created"]
    long = await js.expect_api_error(f"STREAM.CREATE.{'n' * 256}", 10052, name="n" * 256)
    assert long == "stream name is too long, maximum allowed is 255"


async def test_consumer_list_pagination(js: JetStreamClient) -> None:
    await js.create_stream("MANY", storage="memory")

    async def create_consumer(number: int) -> None:
        config = {"name": f"C{number}", "mem_storage": True, "inactive_threshold": 3600 * 10**9}
        await js.send(
            f"$JS.API.CONSUMER.CREATE.MANY.C{number}", json.dumps({"stream_name": "MANY", "config": config}).encode()
        )

    for number in range(CONSUMERS_MAX):
        await create_consumer(number)
    for _ in range(CONSUMERS_MAX):
        assert "error" not in (await js.client.expect_message(within_s=60)).json()
    page = await js.api("CONSUMER.LIST.MANY", offset=256)
    assert (len(page["consumers"]), page["total"], page["offset"], page["limit"]) == (256, CONSUMERS_MAX, 256, 256)
    await create_consumer(CONSUMERS_MAX)
    assert (await js.client.expect_message()).json()["error"]["err_code"] == 10026
    await js.api("STREAM.DELETE.MANY")


@pytest.mark.parametrize(
    ("config", "error_text"),
    [
        ("jetstream { store_dir: $FOLDER/js, tpm { keys_file: k } }", "TPM key storage is not implemented"),
    ],
)
def test_unsupported_server_options_fail_startup(config: str, error_text: str) -> None:
    code, output = expect_start_failure(ServerKind.NATSFLEET, config=config)
    assert code == 1 and "is not supported yet" in output and error_text in output, output
