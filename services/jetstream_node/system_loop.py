"""Answers questions of the system account about streams, and tells the routers of the node how much there is of them."""

from __future__ import annotations

import itertools
import json
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
import trio
from msgspec.structs import replace

from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.consumers.config import consumer_config
from services.jetstream_node.health_loop import Health
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.nodes.cluster_block import meta_cluster, stream_group
from services.jetstream_node.nodes.maintenance import Maintenance, MaintenanceRequest
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.showing import Showing
from services.jetstream_node.views import healthz, jsz, raftz
from services.jetstream_node.views.groupz import GroupReporter, GroupzOptions
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.operations import Counters
from services.shared.engine.streams import META
from services.shared.member.encoding import encoded
from services.shared.member.server_info import ServerInfo
from services.shared.member.stream_endpoints import STREAM_ENDPOINTS
from services.shared.member.system_services import Endpoint, EndpointError, SystemServices, server_subjects
from services.shared.runtime.role_plan import Identity
from services.shared.wire.internal_subjects import JETSTREAM_STATS
from services.shared.wire.json_text import compact

TELL_S: Final = 1.0
"""How often routers hear of the figures, where these change."""
_ACCOUNT_TOKEN: Final = 3
_OWN_ENDPOINTS: Final = ("GROUPZ", "MAINTENANCE")


class SystemLoop:
    """Answers for one node. `accounts` are the books, by number.

    `size` is how many nodes there are.
    """

    def __init__(
        self, engine: Forwarding, accounts: Mapping[int, Account], keeping: Keeping, *, standing: jsz.Standing,
        showing: Showing, leaders: Leaders, nodes: Callable[[], Collection[int]], info: ServerInfo, health: Health,
        reporter: GroupReporter, maintenance: Maintenance,
    ) -> None:  # fmt: skip
        self._engine = engine
        self._accounts = accounts
        self._keeping = keeping
        self._standing = standing
        self._showing = showing
        self._leaders = leaders
        self._nodes = nodes
        self._health = health
        self._reporter = reporter
        self._maintenance = maintenance
        self._services = SystemServices(info, wall_ns=time.time_ns, next_message=itertools.count(1).__next__)
        self._subjects: list[tuple[str, str]] = []

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves for ever."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            while self._system is not None:
                await self.tell()
                await trio.sleep(TELL_S)

    def follow(self, settings: JetStreamOptions, *, memory_bytes: int, file_bytes: int) -> None:
        """Shows these limits from now on."""
        self._standing = replace(self._standing, settings=settings, memory_bytes=memory_bytes, file_bytes=file_bytes)

    def answer_as(self, identity: Identity) -> None:
        """Answers requests to this server id from now on. It changes when a separately started router restarts."""
        if (system := self._system) is None or (self._subjects and identity.server_id == self._services.info.id):
            return
        self._services.info = replace(self._services.info, id=identity.server_id, name=identity.server_name)
        self._standing = replace(self._standing, server_id=identity.server_id)
        subjects = [(each, name) for name in STREAM_ENDPOINTS for each in server_subjects(identity.server_id, name)]
        subjects += [(f"$SYS.REQ.SERVER.{identity.server_id}.{name}", name) for name in _OWN_ENDPOINTS]
        self._subjects = [*subjects, ("$SYS.REQ.ACCOUNT.*.JSZ", "ACCOUNT.JSZ")]
        for tag, (subject, _) in enumerate(self._subjects):
            self._engine.unsubscribe(tag)
            self._engine.subscribe(account=system, subject=subject.encode(), tag=tag)

    def take(self, event: Delivery) -> None:
        """Somebody asks: a `deliver` event. Without a reply subject there is nobody to answer."""
        if event.reply:
            self._nursery.start_soon(self._answer, event)

    async def _answer(self, event: Delivery) -> None:
        tag, number, subject, reply = event.tag, event.account, event.subject, event.reply
        headers, body = event.headers, event.payload
        name = self._subjects[tag][1]
        text: bytes | None
        if name in _OWN_ENDPOINTS:
            text = await self._answer_own(name, body or b"{}")
        else:
            text = self._services.answer(await self._endpoint(name, subject.decode(errors="replace"), body), body)
        if text is None:
            return
        answer = encoded(text, request_headers=headers) if headers else {"headers": b"", "body": text}
        self._engine.publish([(number, reply, b"", len(answer["headers"]), answer["headers"] + answer["body"])])

    async def _answer_own(self, name: str, body: bytes) -> bytes:
        try:
            if name == "MAINTENANCE":
                return self._services.told(
                    await self._maintenance.run(msgspec.json.decode(body, type=MaintenanceRequest))
                )
            report = await self._reporter.report(msgspec.json.decode(body, type=GroupzOptions))
        except (Refusal, ValueError, RecursionError) as error:
            return self._services.outcome(str(error))
        return self._services.told(msgspec.to_builtins(report))

    async def _endpoint(self, name: str, subject: str, body: bytes) -> Endpoint:
        """Who answers, with all that has to be asked first."""
        if name == "HEALTHZ":
            health = await self._health.state(with_replicas=not _is_probe(body))
            return Endpoint(
                lambda request: healthz.healthz(
                    request.options, self._accounts.values(), health=health, led=self._leaders.is_me,
                ),
                kind="HealthzEventOptions", members=healthz.MEMBERS,
            )  # fmt: skip
        if name == "RAFTZ":
            around, groups = self._showing.around, await self._groups()
            return Endpoint(
                lambda request: raftz.raftz(around, groups, request.options, me=self._leaders.me) if around else {},
                kind="RaftzEventOptions", members=raftz.MEMBERS,
            )  # fmt: skip
        figures = await self._figures(details=b"stream" in body.lower(), consumers=b"consumer" in body.lower())
        if name == "ACCOUNT.JSZ":
            only = subject.split(".")[_ACCOUNT_TOKEN]
            return Endpoint(
                lambda request: self._account_jsz(only, figures, request.options),
                kind="JszEventOptions", members=jsz.MEMBERS,
            )  # fmt: skip
        return Endpoint(
            lambda request: self._jsz(figures, request.options), kind="JszEventOptions", members=jsz.MEMBERS
        )

    async def _groups(self) -> list[raftz.Group]:
        """The groups of several nodes that this one belongs to."""
        around = self._showing.around
        if around is None:
            return []
        named = {META: (around.system_account, raftz.META_NAME)}
        for account in self._accounts.values():
            for stream in account.streams.values():
                if self._leaders.me in stream.row.hosts and len(stream.row.hosts) > 1:
                    named[stream.group] = account.name, stream_group(stream.config, stream.group)
        groups = []
        for number, (account_name, name) in named.items():
            with suppress(Refusal):  # gone meanwhile, or not there yet
                view = await self._keeping.group_view(number)
                since_ns = self._leaders.since_ns(number)
                groups.append(raftz.Group(account=account_name, name=name, view=view, since_ns=since_ns))
        return groups

    def _jsz(self, figures: jsz.Figures, options: Mapping[str, Any]) -> dict[str, Any] | None:
        """The answer; none where only the leader of all nodes is asked and that is another one."""
        if options.get("leader_only") and not self._leaders.is_me(META):
            return None
        page = jsz.jsz(self._standing, self._accounts.values(), figures, options, now_ns=time.time_ns())
        return page | ({"incidents": counters} if (counters := self._health.counters()) else {})

    def _account_jsz(self, name: str, figures: jsz.Figures, options: Mapping[str, Any]) -> dict[str, Any]:
        """What one account has."""
        account = next((each for each in self._accounts.values() if each.name == name), None)
        if account is None:
            raise EndpointError(f'account "{name}" not found')
        if account.limits is None:
            raise EndpointError(f'account "{name}" not jetstream enabled')
        # Who asks for consumers only gets none, unlike where all accounts are asked for.
        wants_streams = bool(options.get("streams"))
        return jsz.of_account(account, figures, options, streams=wants_streams, now_ns=time.time_ns())

    async def _figures(self, *, details: bool = False, consumers: bool = False) -> jsz.Figures:
        """What the streams of this node say of themselves now; with `details` also who has them and what they copy."""
        streams, of_consumers, clusters, copies = {}, {}, {}, {}
        own = {"leader": self._standing.leader}
        if not details and not consumers:
            streams = {int(group): info for group, info in (await self._keeping.operate(Counters())).items()}
        for account in self._accounts.values() if details or consumers else ():
            for stream in list(account.streams.values()):
                if self._leaders.me not in stream.row.hosts:
                    continue
                try:
                    streams[stream.group] = await self._keeping.view(stream.group, {"info": {}})
                    clusters[stream.group] = (await self._showing.cluster(stream)).get("cluster", own)
                    copies[stream.group] = await self._showing.copied(stream)
                    if consumers:
                        of_consumers[stream.group] = await self._consumers(stream)
                except Refusal:
                    continue  # deleted meanwhile
        return jsz.Figures(
            streams=streams, consumers=of_consumers, clusters=clusters, copies=copies, meta=await self._meta(),
            led={group for group in streams if self._leaders.is_me(group)},
        )  # fmt: skip

    async def _consumers(self, stream: Stream) -> list[dict[str, Any]]:
        """What a stream says of its consumers, and who has them."""
        found: list[dict[str, Any]] = (await self._keeping.view(stream.group, {"consumers": {}}))["consumers"]
        for view in found:
            consumer = Consumer(view["name"], consumer_config(view["config"]), view["created"])
            view |= await self._showing.cluster(stream, consumer)
        return found

    async def _meta(self) -> Mapping[str, Any]:
        """Who belongs to the group of all nodes; nothing where there is one."""
        around = self._showing.around
        if around is None:
            return {}
        try:
            return meta_cluster(around, await self._keeping.group_view(META), nodes=self._nodes())
        except Refusal:
            return {}  # this node does not belong to it yet

    @property
    def _system(self) -> int | None:
        return next((number for number, account in self._accounts.items() if account.is_system), None)

    async def tell(self) -> None:
        """Tells the routers of the node how much there is now."""
        if (system := self._system) is None:
            return
        standing, accounts = self._standing, self._accounts.values()
        figures = await self._figures()
        told = compact(
            {
                "config": jsz.config(standing),
                "stats": jsz.stats(accounts, figures),
                **({"meta": figures.meta} if figures.meta else {}),
                "limits": jsz.limits(standing.settings),
            }
        )
        self._engine.publish([(system, JETSTREAM_STATS.encode(), b"", 0, told)])


def _is_probe(body: bytes) -> bool:
    with suppress(ValueError, AttributeError, RecursionError):  # the endpoint refuses what cannot be read
        return healthz.is_local(json.loads(body))
    return False
