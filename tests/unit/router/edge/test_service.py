"""The hub's background tasks for its sites, against a JetStream that a test can silence."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from msgspec.json import encode
from msgspec.structs import replace

from natsfleet.router.edge.service import CHECK_INTERVAL_S, RESPONSE_TAG, EdgeService
from natsfleet.shared.config.options.declarations import EdgeOptions, SiteStream, StreamDeclaration
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.edge import RECORDS_PREFIX
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.eventually import pace

EVENTS = StreamDeclaration(account="", name="EVENTS", is_bucket=False, fields=(), origin="")
EDGE = EdgeOptions(streams=(SiteStream(EVENTS, EVENTS, ""),))
SEVERAL_CHECKS_S = 10 * CHECK_INTERVAL_S


class _Connections(dict[int, SiteRecord]):
    walks = 0

    def values(self):
        self.walks += 1
        return super().values()

    def __iter__(self):
        self.walks += 1
        return super().__iter__()


class Hub:
    """JetStream ignores the requests whose subject contains one of `ignored`."""

    def __init__(self, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, sites: tuple[str, ...]) -> None:
        self.ignored: list[str] = []
        self.created: list[str] = []
        self.lines: list[tuple[str, str]] = []
        self.connections = _Connections({cid: SiteRecord(name=name) for cid, name in enumerate(sites, 1)})
        self.policy = SimpleNamespace(edge=EDGE)
        engine = Mock(publish=self._answer)
        monkeypatch.setattr("natsfleet.router.edge.service.MqttEngine", lambda _: engine)
        core = Mock(log=Logger(lambda level, text, about: self.lines.append((level, text))))
        directory = SimpleNamespace(accounts={"$G": SimpleNamespace(name="$G", is_system=False)})
        leafnodes = Mock(enrolled=self.connections, policy=self.policy, directory=directory)
        self._service = EdgeService(core, Mock(), leafnodes, Mock(), nursery, lookup=Mock(), port=7422)

    def _answer(self, request: Message, *, tag: int) -> None:
        subject, headers, body = request.subject.decode(), b"", {}
        if any(part in subject for part in self.ignored):
            return
        if ".STREAM.INFO." in subject:
            body = {"error": {"code": 404, "err_code": ErrorCode.STREAM_NOT_FOUND.value}}
        elif ".STREAM.CREATE." in subject:
            self.created.append(subject.rpartition(".")[2])
        elif RECORDS_PREFIX in subject:
            headers, body = b"NATS/1.0\r\nNats-Sequence: 1\r\n", {"name": subject.rpartition(".")[2]}
            headers += f"Nats-Subject: {RECORDS_PREFIX}{body['name']}\r\n\r\n".encode()
        else:
            headers = b"NATS/1.0 404\r\n\r\n"
        self._service.on_message(Delivery(RESPONSE_TAG, 0, 0, request.reply, b"", headers, encode(body)))


@asynccontextmanager
async def running_hub(monkeypatch: pytest.MonkeyPatch, *sites: str) -> AsyncIterator[Hub]:
    async with trio.open_nursery() as nursery:
        yield Hub(nursery, monkeypatch, sites)
        nursery.cancel_scope.cancel()


async def pass_several_checks() -> None:
    await pace(SEVERAL_CHECKS_S, why="the tasks must repeat several times, on a virtual clock")


@pytest.mark.parametrize(
    ("ignored", "topic"), [("DIRECT.GET", "the record of edge sites"), ("STREAM.INFO", "the streams of edge sites")]
)
async def test_start_and_end_of_each_outage_are_logged_once(autojump_clock, monkeypatch, ignored, topic):
    async with running_hub(monkeypatch, "shop") as hub:
        for _ in range(2):
            hub.ignored, hub.lines, hub.policy.edge = [ignored], [], replace(EDGE)
            await pass_several_checks()
            assert [(level, topic in text) for level, text in hub.lines] == [("WRN", True)]
            hub.ignored = []
            await pass_several_checks()
            assert [(level, topic in text) for level, text in hub.lines] == [("WRN", True), ("INF", True)]
        assert hub.created == ["EVENTS_shop"] * 2


async def test_hub_that_has_never_had_a_record_logs_no_outage(autojump_clock, monkeypatch):
    async with running_hub(monkeypatch) as hub:
        hub.ignored = ["DIRECT.GET"]
        await pass_several_checks()
        assert hub.lines == []


async def test_sites_that_have_their_streams_are_not_visited_again(autojump_clock, monkeypatch):
    async with running_hub(monkeypatch, "a", "b") as hub:
        await pass_several_checks()
        walks = hub.connections.walks
        await pass_several_checks()
        assert (sorted(hub.created), hub.connections.walks) == (["EVENTS_a", "EVENTS_b"], walks)


async def test_stream_that_does_not_answer_does_not_hold_up_other_sites(autojump_clock, monkeypatch):
    async with running_hub(monkeypatch, "a", "b") as hub:
        hub.ignored = ["EVENTS_a"]
        await pass_several_checks()
        assert (hub.created, len(hub.lines)) == (["EVENTS_b"], 1)
