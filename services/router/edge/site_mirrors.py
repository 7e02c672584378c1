"""Runs the work for the mirrors of each site in order, within limits that count for the site and not for a connection."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.commands import CommandQueue
from natsfleet.router.edge.mirrors import (
    REQUEST_BYTES_MAX,
    MirrorResponse,
    find_mirror_key,
    open_mirror,
    remove_forbidden_consumers,
)
from natsfleet.router.edge.records import SiteRecords
from natsfleet.router.edge.stream_provider import SiteAccount
from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.config.mirror_rules import MirrorRight, list_mirror_rights
from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.wire.copy_requests import PROBE_BODY, parse_copy_request
from natsfleet.shared.wire.edge import MIRROR_API

REQUESTS_MAX: Final = 16
"""For each site. A mirror repeats a request that is dropped."""
REQUESTS_AT_ONCE: Final = 32
"""For all sites. The others wait here, where the next attempt of a mirror replaces the one that it has given up."""
REVIEWS_AT_ONCE: Final = 8
"""Logins share the router's requests to JetStream, so reviews must leave most of them free."""
REVIEW_RETRY_S: Final = 5.0
_RESUME_COMMANDS: Final = f"{MIRROR_API}.CONSUMER.RESET.".encode()


class _Request(NamedTuple):
    cid: int
    account: int
    reply: bytes
    body: bytes
    resumes_commands: bool
    asks_for_history: bool


class _Site:
    def __init__(self) -> None:
        self.lock = trio.StrictFIFOLock()
        """The requests of one site replace each other's consumers, so the last one must finish last."""
        self.requests = 0
        self.attempts: dict[str, list[_Request]] = {}
        """The requests that wait for their turn, by `find_mirror_key`. A mirror awaits only its last one."""
        self.rights: dict[str, MirrorRight] = {}
        """The rights under which the site may still have consumers."""
        self.is_review_due = False
        self.is_reviewing = False


class SiteMirrors:
    """`enrolled` has the record of each connection. `open_account` raises EnrolmentError if the sites have no account."""

    def __init__(
        self,
        core: RouterCore,
        enrolled: Mapping[int, SiteRecord],
        nursery: trio.Nursery,
        *,
        open_account: Callable[[], Awaitable[SiteAccount]],
    ) -> None:
        self._core = core
        self._enrolled = enrolled
        self._nursery = nursery
        self._open_account = open_account
        self._sites: dict[str, _Site] = {}
        self._edge: EdgeOptions | None = None
        self._turns = trio.Semaphore(REQUESTS_AT_ONCE)
        self._reviews = trio.Semaphore(REVIEWS_AT_ONCE)

    def on_request(self, message: Delivery) -> None:
        if not message.reply or (record := self._enrolled.get(message.sender)) is None:
            return
        site = self._sites.setdefault(record.name, _Site())
        if site.requests < REQUESTS_MAX:
            site.requests += 1
            # One byte more than the limit is enough to have the request refused.
            body = message.payload[: REQUEST_BYTES_MAX + 1]
            # A probe must not reset the consumer. It is refused like any other body that is no mirror's request.
            resumes_commands = message.subject.startswith(_RESUME_COMMANDS) and body != PROBE_BODY
            asks_for_history = parse_copy_request(message.headers[:REQUEST_BYTES_MAX]) is not None
            request = _Request(message.sender, message.account, message.reply, body, resumes_commands, asks_for_history)
            self._queue(site, request)

    def _queue(self, site: _Site, request: _Request) -> None:
        key = None if request.resumes_commands else find_mirror_key(request.body)
        if key is not None and key in site.attempts:
            site.attempts[key].append(request)
            return
        attempts = [request]
        if key is not None:
            site.attempts[key] = attempts
        self._nursery.start_soon(self._serve, site, key, attempts, name="site mirror")

    def on_login(self, record: SiteRecord, edge: EdgeOptions | None) -> None:
        """Review a site whose record has just been read, unless its rights allow every consumer that it can have."""
        site = self._sites.setdefault(record.name, _Site())
        rights = {} if edge is None else list_mirror_rights(edge, record.name, record.group)
        if site.rights.keys() - rights.keys() or any(right.is_filtered for right in rights.values()):
            self.review(record.name)
        else:
            site.rights |= rights

    def review(self, name: str) -> None:
        """Delete the site's consumers that exceed its present rights. They outlast its connection by a few seconds."""
        site = self._sites.setdefault(name, _Site())
        site.is_review_due = True
        if not site.is_reviewing:
            site.is_reviewing = True
            self._nursery.start_soon(self._run_reviews, name, site, name="site mirror review")

    def follow(self, edge: EdgeOptions | None) -> None:
        """Review all sites if the options have changed since the last call."""
        if edge is not self._edge and edge != self._edge:
            for name in self._sites:
                self.review(name)
        self._edge = edge

    async def _serve(self, site: _Site, key: str | None, attempts: list[_Request]) -> None:
        async with site.lock, self._turns:
            if key is not None:
                del site.attempts[key]
            with Boundary(self._core.log, "the mirror of a site"), suppress(EnrolmentError, StoreError):
                await self._answer(site, attempts[-1])
        site.requests -= len(attempts)

    async def _answer(self, site: _Site, request: _Request) -> None:
        account = await self._open_account()
        if (record := self._enrolled.get(request.cid)) is None:
            return
        if request.resumes_commands:
            response = await _resume_commands(account, record.name, with_history=request.asks_for_history)
        else:
            rights = list_mirror_rights(account.edge, record.name, record.group)
            site.rights |= rights
            response = await open_mirror(account.client, record.name, rights, request.body)
        if response:
            message = Message(request.account, request.reply, response.payload, b"", response.headers)
            self._core.engine.publish([message])

    async def _run_reviews(self, name: str, site: _Site) -> None:
        with Boundary(self._core.log, "the consumers of a site"), suppress(EnrolmentError):
            while site.is_review_due:
                try:
                    async with self._reviews, site.lock:
                        site.is_review_due = False
                        await self._review_once(name, site)
                except StoreError:
                    site.is_review_due = True
                    await trio.sleep(REVIEW_RETRY_S)
        site.is_reviewing = False

    async def _review_once(self, name: str, site: _Site) -> None:
        account = await self._open_account()
        record = (await SiteRecords(account.client).read(name)).record
        rights = dict[str, MirrorRight]()
        if record is not None and not record.revoked_s:
            rights = list_mirror_rights(account.edge, name, record.group)
        for stream, known in (rights | site.rights).items():
            present = rights.get(stream, MirrorRight(known.consumers, []))
            if present.is_filtered:
                names = dict.fromkeys([*known.consumers, *present.consumers])
                await remove_forbidden_consumers(account.client, stream, names, present)
        site.rights = rights


async def _resume_commands(account: SiteAccount, name: str, *, with_history: bool) -> MirrorResponse | None:
    """The record is read anew, because the site's group may have changed since its login."""
    record = (await SiteRecords(account.client).read(name)).record
    if account.edge.commands is None or record is None or record.revoked_s:
        return None
    response = await CommandQueue(account.client, account.edge.commands, record).resume(with_history=with_history)
    return None if response is None else MirrorResponse(response.headers, response.payload)
