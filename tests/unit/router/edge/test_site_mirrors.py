"""How much work the requests and logins of sites cause, with a JetStream whose answers a test can hold back."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from msgspec.json import encode
from trio.testing import wait_all_tasks_blocked

from natsfleet.router.edge import site_mirrors
from natsfleet.router.edge.mirrors import MirrorResponse
from natsfleet.router.edge.site_mirrors import REQUESTS_AT_ONCE, REQUESTS_MAX, SiteMirrors
from natsfleet.router.edge.stream_provider import SiteAccount
from natsfleet.shared.config.options.declarations import EdgeOptions, SiteGrant
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire.copy_requests import PROBE_BODY

EDGE = EdgeOptions(grant=SiteGrant(mirror=("A", "B")))


class Hub:
    """Connection N is that of the site `sN`. JetStream answers once `released` is set."""

    def __init__(self, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> None:
        self.released = trio.Event()
        self.opened = 0
        self.answered: list[bytes] = []
        monkeypatch.setattr(site_mirrors, "open_mirror", self._open_mirror)
        core = Mock()
        core.engine.publish = lambda messages: self.answered.append(messages[0].subject)
        enrolled = {cid: SiteRecord(name=f"s{cid}") for cid in range(2 * REQUESTS_AT_ONCE)}
        open_account = AsyncMock(return_value=SiteAccount("$G", Mock(), EDGE))
        self.mirrors = SiteMirrors(core, enrolled, nursery, open_account=open_account)

    async def _open_mirror(self, *_: object) -> MirrorResponse:
        self.opened += 1
        await self.released.wait()
        return MirrorResponse(b"", b"{}")

    async def ask(self, cid: int, reply: str, *, stream: str = "A", body: bytes = b"") -> None:
        body = body or encode({"stream_name": stream, "config": {"deliver_subject": reply}})
        self.mirrors.on_request(Mock(sender=cid, subject=b"CREATE", reply=reply.encode(), headers=b"", payload=body))
        await wait_all_tasks_blocked()

    async def release(self) -> None:
        self.released.set()
        await wait_all_tasks_blocked()


@asynccontextmanager
async def running_hub(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Hub]:
    async with trio.open_nursery() as nursery:
        yield Hub(nursery, monkeypatch)


async def test_only_the_latest_waiting_request_of_each_mirror_is_served(monkeypatch):
    async with running_hub(monkeypatch) as hub:
        await hub.ask(0, "begun")
        await hub.ask(0, "given-up")
        await hub.ask(0, "other", stream="B")
        await hub.ask(0, "probe", body=PROBE_BODY)
        await hub.ask(0, "latest")
        await hub.release()
        assert hub.answered == [b"begun", b"latest", b"other", b"probe"]


async def test_replaced_requests_count_towards_the_limit_until_their_turn(monkeypatch):
    async with running_hub(monkeypatch) as hub:
        for number in range(1, 2 * REQUESTS_MAX):
            await hub.ask(0, str(number))
        await hub.release()
        assert hub.answered == [b"1", b"%d" % REQUESTS_MAX]
        for _ in range(REQUESTS_MAX):
            await hub.ask(0, "later")
        assert hub.answered.count(b"later") == REQUESTS_MAX


async def test_sites_that_wait_for_an_overloaded_hub_are_served_once(monkeypatch):
    async with running_hub(monkeypatch) as hub:
        for cid in range(2 * REQUESTS_AT_ONCE):
            await hub.ask(cid, "first")
        for cid in range(REQUESTS_AT_ONCE, 2 * REQUESTS_AT_ONCE):
            await hub.ask(cid, "second")
        assert hub.opened == REQUESTS_AT_ONCE
        await hub.release()
        assert sorted(hub.answered) == [b"first"] * REQUESTS_AT_ONCE + [b"second"] * REQUESTS_AT_ONCE


async def test_login_is_reviewed_only_if_a_consumer_can_exceed_the_rights(monkeypatch):
    async with running_hub(monkeypatch) as hub:
        monkeypatch.setattr(hub.mirrors, "review", review := Mock())
        hub.mirrors.on_login(SiteRecord(name="s0"), EDGE)
        review.assert_not_called()
        hub.mirrors.on_login(SiteRecord(name="s0"), EdgeOptions(grant=SiteGrant(mirror=("A",))))
        review.assert_called_once_with("s0")
