"""Measures the followed streams, consumers and sites. While there are none, it sends no requests."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from math import isnan, nan
from typing import Final, NamedTuple

import msgspec

from natsfleet.monitor.console.trends.followed import Figures, Followed, Record, Target
from natsfleet.monitor.system.client import ServerQueryClient, ServerRef
from natsfleet.monitor.system.reports import fetch, fetch_router_report
from natsfleet.monitor.system.views import Leafz
from natsfleet.shared.system.reports import RouterReport
from natsfleet.shared.system.stream_lists import Streamz, StreamzOptions
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

ROUND_S: Final = 10
FRESH_S: Final = 1
"""A page adds a measurement of its own, unless the last one began less than this long ago."""
PATIENCE_S: Final = 0.5
"""A page waits this long for its measurement."""
COMPARED_CONSUMERS_MAX: Final = 1_000
"""The leader reads the state of every consumer to find the largest backlog, so a stream with more has no such chart."""
_NO_CONSUMER: Final = "."
"""No consumer can have this name."""


class _Measurement(NamedTuple):
    figures: Figures
    server: str
    created: str = ""


class _Round:
    """Measures some targets. The sites among them share the responses of their hub."""

    def __init__(self, client: ServerQueryClient, running: Sequence[ServerRef]) -> None:
        self._client = client
        self._running = running
        self._routers: dict[ServerRef, asyncio.Task[RouterReport | None]] = {}
        self._leafnodes: dict[tuple[ServerRef, str], asyncio.Task[Leafz | None]] = {}

    async def measure(self, target: Target, record: Record) -> None:
        """Ask the server that had the target last time, and the others only if it no longer has it."""
        read = self._read_site if target.kind == "site" else self._read_stream
        candidates = [each for each in self._running if each.name in record.servers]
        for is_last_known in (True, False):
            servers = [each for each in candidates if (each.name == record.server) == is_last_known]
            if found := next(
                filter(None, await asyncio.gather(*(read(each, target, record) for each in servers))), None
            ):
                record.server = found.server
                record.add(found.figures, created=found.created)
                return
        record.add_unknown(time.time())

    async def _read_stream(self, server: ServerRef, target: Target, record: Record) -> _Measurement | None:
        latest = record.latest
        is_compared = latest is None or isnan(latest.consumers) or latest.consumers <= COMPARED_CONSUMERS_MAX
        options = StreamzOptions(
            account=target.account,
            stream=target.stream,
            consumer=target.name or ("" if is_compared else _NO_CONSUMER),
            consumer_order="num_pending",
            limit=1,
        )
        found = await fetch(self._client, server, "STREAMZ", msgspec.to_builtins(options), Streamz)
        if found is None or (detail := found.detail) is None or not found.rows or not found.rows[0].leader:
            return None
        row, consumer = found.rows[0], next(iter(detail.consumers), None)
        figures = Figures(time.time(), in_msgs=detail.last_seq, size=row.bytes, consumers=row.consumers)
        if consumer is not None:
            figures = figures._replace(
                out_msgs=consumer.deliveries,
                backlog=consumer.status.num_pending,
                unacknowledged=consumer.status.num_ack_pending,
            )
        if target.kind == "stream":
            return _Measurement(figures if row.consumers else figures._replace(backlog=0), server.name, detail.created)
        return _Measurement(figures, server.name, consumer.created) if consumer else None

    async def _read_site(self, server: ServerRef, target: Target, _: Record) -> _Measurement | None:
        if (key := (server, target.account)) not in self._leafnodes:
            options: Mapping[str, object] = {"account": target.account}
            self._leafnodes[key] = asyncio.create_task(fetch(self._client, server, "LEAFZ", options, Leafz))
        leaves = (await self._leafnodes[key] or Leafz()).leafs or ()
        own = [each for each in leaves if each.account == target.account and target.name in (each.name, each.ip)]
        if not own:
            return None
        figures = Figures(time.time(), sum(each.in_msgs for each in own), sum(each.out_msgs for each in own))
        if server not in self._routers:
            self._routers[server] = asyncio.create_task(fetch_router_report(self._client, server))
        router = await self._routers[server]
        for site in router.connected_leafnodes if router else ():
            if (site.label, site.account) == (target.name, target.account) and (status := site.status):
                used = status.disk_total_bytes - status.disk_free_bytes if status.disk_total_bytes else nan
                figures = figures._replace(size=used, backlog=status.unsent if site.is_counted else nan)
        return _Measurement(figures, server.name)


class Recorder:
    """Follows what pages ask it to. The callers decide who may see a target."""

    def __init__(self, client: ServerQueryClient, log: Logger) -> None:
        self._client = client
        self._log = log
        self._followed = Followed()
        self._rounds: asyncio.Task[None] | None = None
        self._measuring: dict[Record, asyncio.Task[None]] = {}

    async def follow(
        self, target: Target, servers: Sequence[ServerRef], *, server: str, created: str = ""
    ) -> list[Figures]:
        """Return the figures of a target that is now on `server`, and that can move to the other `servers`."""
        record = self._followed.view(target, time.monotonic())
        record.server, record.servers = server, [each.name for each in servers]
        if self._rounds is None or self._rounds.done():
            self._rounds = asyncio.create_task(self._run_rounds())
        record.check_identity(created)
        self._start(_Round(self._client, servers), target, record)
        if measuring := self._measuring.get(record):
            await asyncio.wait([measuring], timeout=PATIENCE_S)
        record.check_identity(created)
        return record.samples()

    async def _run_rounds(self) -> None:
        while True:
            await asyncio.sleep(ROUND_S)
            if not (records := self._followed.current(time.monotonic())):
                return
            with Boundary(self._log, "a round of measurements for the console's charts"):
                this_round = _Round(self._client, await self._client.list_servers())
                for target, record in records.items():
                    self._start(this_round, target, record)

    def _start(self, this_round: _Round, target: Target, record: Record) -> None:
        """Each target has at most one measurement under way, so a server that hangs delays only its own targets."""

        async def measure() -> None:
            with Boundary(self._log, "a measurement for the console's charts"):
                await this_round.measure(target, record)
            del self._measuring[record]

        if record not in self._measuring and time.monotonic() >= record.asked_s + FRESH_S:
            record.asked_s = time.monotonic()
            self._measuring[record] = asyncio.create_task(measure())
