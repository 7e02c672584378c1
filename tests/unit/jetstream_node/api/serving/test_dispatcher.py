"""API requests reach their handlers and take effect before the response is returned."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.serving.endpoint_table import list_api_filters
from natsfleet.jetstream_node.lifecycle import JetStreamNode, RoleExit
from natsfleet.jetstream_node.resources import open_resources
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.streams.advisories import Advisory
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.streams.staging import is_engine_config
from natsfleet.jetstream_node.streams.validation import normalize_config
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.jetstream_node.wiring import Api, Core, build_api, build_core
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.config.options.jetstream import JetStreamLimits, JetStreamOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.queries import Config
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.go_json.decoding import from_json
from tests.kit.eventually import eventually

ALLOWED = AccountJetStream()


class ApiHarness:
    """A dispatcher with one account and its own stream worker."""

    def __init__(self, core: Core, layer: Api, account: Account) -> None:
        self.core = core
        self.dispatcher = layer.dispatcher
        self.assigner = layer.assigner
        self.account = account
        self.advisories: list[Advisory] = []

    async def request(self, call: str, **params: Any) -> dict[str, Any]:
        body = json.dumps(params).encode() if params else b""
        endpoint, args = self.dispatcher.find(call.split("."))
        response = await self.dispatcher.execute(
            endpoint, Request(account=self.account, args=args, body=body, now_ns=1)
        )
        assert response is not None
        decoded: dict[str, Any] = json.loads(response.body)
        return decoded

    async def error_code(self, call: str, **params: Any) -> int:
        err_code: int = (await self.request(call, **params))["error"]["err_code"]
        return err_code


@asynccontextmanager
async def open_api(
    directory: Path, *, limits: AccountJetStream | None = None, is_system: bool = False
) -> AsyncIterator[ApiHarness]:
    settings = JetStreamOptions(max_memory_bytes=1000, max_file_bytes=1000)
    options = Options(jetstream=settings, store_dir=str(directory))
    log = Logger(lambda level, text, about: None, debug=False, trace=False)
    resources = open_resources(
        options, log, name="n1", seed=1, random_bytes=bytes, host_memory_bytes=1 << 30, temp_dir=str(directory)
    )
    account = Account("$SYS" if is_system else "$G", 0, is_system=is_system, limits=limits)
    advisories: list[Advisory] = []
    with patch.object(Publisher, "advise", lambda self, account, advisory: advisories.append(advisory)):
        core = build_core(resources, options, Identity(server_id="N1", server_name="n1", xkey=""), {0: account})
        layer = build_api(core)
    api = ApiHarness(core, layer, account)
    api.advisories = advisories
    async with trio.open_nursery() as nursery:
        node = JetStreamNode(core, layer, RoleExit(trio.CancelScope(), None, log), expected_nodes=lambda: 1)
        node.load()
        await node.start(nursery)
        with trio.fail_after(10):
            await node.catch_up()
            await node.open_streams(nursery)
        yield api
        nursery.cancel_scope.cancel()
    resources.worker.stop()
    resources.engine.stop()
    os.close(resources.lock_fd)


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"description": "<é>", "metadata": {"b": "1", "a": ""}, "placement": {"tags": ["x"]}, "max_msg_size": 0},
        {"consumer_limits": {"max_ack_pending": 5}, "compression": "s2", "first_seq": 9, "persist_mode": "default"},
        {
            "subjects": ["a.*"],
            "subject_transform": {"src": "a.*", "dest": "b"},
            "republish": {"src": ">", "dest": "c.>"},
        },
        {"mirror": {"name": "O", "opt_start_time": "2026-01-02T03:04:05+01:00", "external": {"api": "$JS.h.API"}}},
        {
            "sources": [
                {"name": "O", "subject_transforms": [{"src": "a", "dest": ""}]},
                {"name": "P", "opt_start_seq": 2},
            ]
        },
        {"subject_delete_marker_ttl": 10**9, "max_msgs": 5, "metadata": {"natsfleet.migrating": "1"}},
    ],
)
async def test_worker_returns_the_configuration_that_it_was_given(tmp_path, settings):
    """Otherwise each new leader of the stream would need a meta leader, and would commit the configuration again."""
    async with open_api(tmp_path, limits=ALLOWED) as api:
        assert "error" not in await api.request("STREAM.CREATE.S", name="S", **settings)
        stream = api.account.streams["S"]
        applied = await api.core.store.query(stream.group, Config())
        assert is_engine_config(applied, stream.config)
        assert not is_engine_config(applied, replace(stream.config, max_age=1))


async def test_lifecycle_advisories(tmp_path: Path) -> None:
    async with open_api(tmp_path, limits=ALLOWED) as api:
        await api.request("STREAM.CREATE.S", name="S", subjects=["a", "b"])
        await api.request("STREAM.UPDATE.S", name="S", subjects=["b", "c"])
        await api.request("CONSUMER.CREATE.S.C", stream_name="S", config={"name": "C"})
        await api.request("STREAM.DELETE.S")
        assert api.account.streams == {}
        assert [advisory.subject.split(".")[3:] for advisory in api.advisories] == [
            ["STREAM", "CREATED", "S"],
            ["STREAM", "UPDATED", "S"],
            ["CONSUMER", "CREATED", "S", "C"],
            ["CONSUMER", "DELETED", "S", "C"],
            ["STREAM", "DELETED", "S"],
        ]


async def test_account_limits_are_enforced(tmp_path: Path) -> None:
    async with open_api(tmp_path, limits=AccountJetStream(max_streams=1, max_bytes_required=True)) as api:
        assert await api.error_code("STREAM.CREATE.S", name="S") == 10113
        assert await api.error_code("STREAM.CREATE.S", name="S", max_bytes=1001) == 10047
        await api.request("STREAM.CREATE.S", name="S", max_bytes=1000)
        assert (await api.request("INFO"))["reserved_storage"] == 1000
        assert await api.error_code("STREAM.CREATE.T", name="T", max_bytes=1) == 10027


async def test_account_without_jetstream_is_rejected(tmp_path: Path) -> None:
    async with open_api(tmp_path / "account") as api:
        assert await api.error_code("STREAM.NAMES") == 10039
    async with open_api(tmp_path / "system", is_system=True) as api:
        assert (await api.request("STREAM.NAMES"))["type"].endswith(".system_response")
        assert (await api.request("INFO"))["type"].endswith(".account_info_response")


async def test_standalone_node_rejects_cluster_requests(tmp_path: Path) -> None:
    async with open_api(tmp_path, limits=ALLOWED) as api:
        assert await api.error_code("STREAM.CREATE.S", name="S", num_replicas=3) == 10074
        assert await api.error_code("STREAM.LEADER.STEPDOWN.S") == 10010


async def test_unfinished_restore_leaves_no_stream(tmp_path: Path) -> None:
    config = normalize_config(from_json({"name": "S"}, StreamConfig), limits=JetStreamLimits())
    async with open_api(tmp_path, limits=ALLOWED) as api:
        # The next incarnation deletes the half-restored stream when it becomes meta leader.
        await api.assigner.create(api.account, config, created="t", restoring=api.core.store.incarnation)
        assert list(api.account.streams) == ["S"]
    async with open_api(tmp_path, limits=ALLOWED) as api:
        await eventually(lambda: not api.account.streams, what="the stream to be removed")


@pytest.mark.parametrize("call", ["FOO", "STREAM.CREATE", "STREAM.CREATE.a.b", "CONSUMER.CREATE", "META.X"])
async def test_unknown_request_gets_no_response(call: str, tmp_path: Path) -> None:
    async with open_api(tmp_path, limits=ALLOWED) as api:
        assert api.dispatcher.find(call.split(".")) is None


def test_api_filters_do_not_overlap() -> None:
    patterns = list_api_filters()
    assert not [(one, other) for one in patterns for other in patterns if one < other and overlap(one, other)]
    assert not any(overlap(pattern, "CONSUMER.MSG.NEXT.S.C") for pattern in patterns)


@pytest.mark.parametrize("call", ["CONSUMER.LIST.S", "CONSUMER.INFO.S.C", "CONSUMER.CREATE.S.C"])
async def test_consumer_request_survives_leadership_loss(tmp_path: Path, call: str) -> None:
    async with open_api(tmp_path, limits=ALLOWED) as api:
        await api.request("STREAM.CREATE.S", name="S", subjects=["s"])
        params = {"stream_name": "S", "config": {"name": "C", "durable_name": "C", "ack_policy": "explicit"}}
        await api.request("CONSUMER.CREATE.S.C", **params)
        query = api.core.store.query

        async def query_then_step_down(group: int, request: Any) -> Any:
            result = await query(group, request)
            await api.core.lifecycle.stop_serving(group, deleted=False)
            return result

        with patch.object(api.core.store, "query", query_then_step_down):
            response = await api.request(call, **(params if "CREATE" in call else {}))
        assert [consumer["name"] for consumer in response.get("consumers", [response])] == ["C"], response
        await api.core.lifecycle.serve(api.account, api.account.streams["S"])
