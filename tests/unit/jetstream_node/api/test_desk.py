"""Requests find who answers them, and what they want comes true on the node before the answer."""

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

from services.jetstream_node.accounts import Account
from services.jetstream_node.advisories import Advisory
from services.jetstream_node.api.desk import wanted_patterns
from services.jetstream_node.assembly import Assembly
from services.jetstream_node.foundation import lay_foundation
from services.jetstream_node.streams.config import stream_config
from services.jetstream_node.streams.rules import completed
from services.shared.config.options.accounts import AccountJetStream
from services.shared.config.options.jetstream import JetStreamLimits, JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.streams import META
from services.shared.runtime.role_plan import Identity
from services.shared.subjects.tokens import overlap
from services.shared.telemetry.log import Logger
from tests.kit.eventually import eventually

ALLOWED = AccountJetStream()


class Office:
    """A desk with one account, on a stream thread of its own."""

    def __init__(self, parts: Assembly, account: Account) -> None:
        self.parts = parts
        self.account = account
        self.told: list[Advisory] = []

    async def ask(self, call: str, **members: Any) -> dict[str, Any]:
        body = json.dumps(members).encode() if members else b""
        answer = await self.parts.desk.answer(self.account, call.split("."), headers=b"", body=body, now_ns=1)
        assert answer is not None
        told: dict[str, Any] = json.loads(answer.body)
        return told

    async def refused(self, call: str, **members: Any) -> int:
        number: int = (await self.ask(call, **members))["error"]["err_code"]
        return number


@asynccontextmanager
async def office(
    folder: Path, *, limits: AccountJetStream | None = None, is_system: bool = False
) -> AsyncIterator[Office]:
    settings = JetStreamOptions(max_memory_bytes=1000, max_file_bytes=1000)
    options = Options(jetstream=settings, store_dir=str(folder))
    log = Logger(lambda level, text: None, debug=False, trace=False)
    foundation = lay_foundation(
        options, log, name="n1", seed=1, draw=bytes, machine_bytes=1 << 30, temporary=str(folder)
    )  # fmt: skip
    account = Account("$SYS" if is_system else "$G", 0, is_system=is_system, limits=limits)
    told: list[Advisory] = []
    parts = Assembly(
        foundation, options, settings, identity=Identity(server_id="N1", server_name="n1", xkey=""),
        accounts={0: account}, cluster="", publish=lambda *_: None, tell=lambda _, advisory: told.append(advisory),
        expected=lambda: 1, turns=trio.Lock(), alone=True,
    )  # fmt: skip
    parts.streams.load(anew=False, has_others=False, warn=print)
    opened = Office(parts, account)
    opened.told = told
    async with trio.open_nursery() as nursery:
        nursery.start_soon(parts.keeping.run, parts)
        nursery.start_soon(parts.nodes.run)
        await nursery.start(parts.copying.run)
        assert await parts.leaders.found(META, within_s=10)
        await nursery.start(parts.hosting.run)
        yield opened
        nursery.cancel_scope.cancel()
    foundation.thread.stop()
    foundation.engine.stop()
    os.close(foundation.held)


async def test_advisories_tell_the_lives_of_streams_and_consumers(tmp_path: Path) -> None:
    async with office(tmp_path, limits=ALLOWED) as desk:
        await desk.ask("STREAM.CREATE.S", name="S", subjects=["a", "b"])
        await desk.ask("STREAM.UPDATE.S", name="S", subjects=["b", "c"])
        await desk.ask("CONSUMER.CREATE.S.C", stream_name="S", config={"name": "C"})
        await desk.ask("STREAM.DELETE.S")
        assert desk.account.streams == {}
        assert [advisory.subject.split(".")[3:] for advisory in desk.told] == [
            ["STREAM", "CREATED", "S"], ["STREAM", "UPDATED", "S"], ["CONSUMER", "CREATED", "S", "C"],
            ["CONSUMER", "DELETED", "S", "C"], ["STREAM", "DELETED", "S"],
        ]  # fmt: skip


async def test_accounts_have_what_they_may_have(tmp_path: Path) -> None:
    async with office(tmp_path, limits=AccountJetStream(max_streams=1, max_bytes_required=True)) as desk:
        assert await desk.refused("STREAM.CREATE.S", name="S") == 10113
        assert await desk.refused("STREAM.CREATE.S", name="S", max_bytes=1001) == 10047
        await desk.ask("STREAM.CREATE.S", name="S", max_bytes=1000)
        assert (await desk.ask("INFO"))["reserved_storage"] == 1000
        assert await desk.refused("STREAM.CREATE.T", name="T", max_bytes=1) == 10027


async def test_who_may_have_no_streams_is_told_so(tmp_path: Path) -> None:
    async with office(tmp_path / "account") as desk:
        assert await desk.refused("STREAM.NAMES") == 10039
    async with office(tmp_path / "system", is_system=True) as desk:
        assert (await desk.ask("STREAM.NAMES"))["type"].endswith(".system_response")
        assert (await desk.ask("INFO"))["type"].endswith(".account_info_response")


async def test_one_node_refuses_what_takes_several(tmp_path: Path) -> None:
    async with office(tmp_path, limits=ALLOWED) as desk:
        assert await desk.refused("STREAM.CREATE.S", name="S", num_replicas=3) == 10074
        assert await desk.refused("STREAM.LEADER.STEPDOWN.S") == 10010


async def test_a_backup_that_was_not_finished_leaves_no_stream(tmp_path: Path) -> None:
    config = completed(stream_config({"name": "S"}), limits=JetStreamLimits())
    async with office(tmp_path, limits=ALLOWED) as desk:
        # Whom another start was filling goes as soon as this one leads.
        await desk.parts.assigning.create(desk.account, config, created="t", filling=desk.parts.keeping.origin)
        assert list(desk.account.streams) == ["S"]
    async with office(tmp_path, limits=ALLOWED) as desk:
        await eventually(lambda: not desk.account.streams, what="the stream to be removed")


@pytest.mark.parametrize("call", ["FOO", "STREAM.CREATE", "STREAM.CREATE.a.b", "CONSUMER.CREATE", "META.X"])
async def test_what_nobody_knows_is_not_answered(call: str, tmp_path: Path) -> None:
    async with office(tmp_path, limits=ALLOWED) as desk:
        answer = await desk.parts.desk.answer(desk.account, call.split("."), headers=b"", body=b"", now_ns=1)
        assert answer is None


def test_no_request_is_heard_twice() -> None:
    patterns = wanted_patterns()
    assert not [(one, other) for one in patterns for other in patterns if one < other and overlap(one, other)]
    assert not any(overlap(pattern, "CONSUMER.MSG.NEXT.S.C") for pattern in patterns)


@pytest.mark.parametrize("call", ["CONSUMER.LIST.S", "CONSUMER.INFO.S.C", "CONSUMER.CREATE.S.C"])
async def test_consumers_are_told_by_who_stops_leading_their_stream_meanwhile(tmp_path: Path, call: str) -> None:
    async with office(tmp_path, limits=ALLOWED) as opened:
        await opened.ask("STREAM.CREATE.S", name="S", subjects=["s"])
        wanted = {"stream_name": "S", "config": {"name": "C", "durable_name": "C", "ack_policy": "explicit"}}
        await opened.ask("CONSUMER.CREATE.S.C", **wanted)
        view = opened.parts.keeping.view

        async def last_view(group: int, question: Any) -> dict[str, Any]:
            found = await view(group, question)
            opened.parts.lifecycle.leave(group, gone=False)
            return found

        with patch.object(opened.parts.keeping, "view", last_view):
            answer = await opened.ask(call, **(wanted if "CREATE" in call else {}))
        assert [consumer["name"] for consumer in answer.get("consumers", [answer])] == ["C"], answer
        await opened.parts.lifecycle.serve(opened.account, opened.account.streams["S"])
