"""Takes a hub and its sites through enrolment, steady events, a rolling restart and an outage."""

from __future__ import annotations

import bisect
import contextlib
import json
import statistics
import sys
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from bench.edge_sites.copies import Verdict, verify_copies, verify_mirrors, wait_for_copies, wait_for_mirrors
from bench.edge_sites.meter import HubMeter
from bench.edge_sites.results import Footprint, Phase, Results
from bench.kit.markdown import format_figure
from bench.kit.servers import fetch_page
from tests.kit.deployments import Deployment
from tests.kit.many_sites.all_sites import Sites
from tests.kit.many_sites.hub import GRACE_S, NODES, ShippedHub
from tests.kit.many_sites.requester import Requester, requester
from tests.kit.many_sites.site import simulated_sites
from tests.kit.servers import ServerKind

CONFIRMATION_S: Final = 3.0
"""A site has its last event confirmed two seconds after it has sent that. It is idle only then."""
PAGE_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The hub first has `few` sites and then all. The `real` ones are among the first."""

    sites: int
    few: int
    real: int
    interval_s: float
    idle_s: float
    steady_s: float
    outage_s: float
    timeout_s: float
    grace_s: int = GRACE_S


class _Run:
    def __init__(self, plan: Plan, hub: ShippedHub, sites: Sites, meter: HubMeter, results: Results) -> None:
        self._plan = plan
        self._hub = hub
        self._sites = sites
        self._meter = meter
        self._results = results
        self._settings: list[bytes] = []

    def _connect(self) -> contextlib.AbstractAsyncContextManager[Requester]:
        return requester(self._hub.fleet["n1"].client_port)

    @contextlib.asynccontextmanager
    async def _phase(self, name: str, *, completes: bool = True) -> AsyncIterator[None]:
        started_s, cpu_s = time.monotonic(), self._meter.read_cpu_s()
        link_bytes = self._sites.real[0].carried_bytes if self._sites.real else 0
        yield
        complete_s = await self._wait_complete(name) if completes else None
        seconds, cpu_s = time.monotonic() - started_s, self._meter.read_cpu_s() - cpu_s
        link_bytes = self._sites.real[0].carried_bytes - link_bytes
        phase = Phase(name, seconds, cpu_s, self._meter.read_memory_bytes(), link_bytes, complete_s)
        self._results.phases.append(phase)
        print(phase, file=sys.stderr, flush=True)

    async def _write_setting(self, client: Requester) -> None:
        self._settings.append(value := b"setting %d" % len(self._settings))
        await client.request(f"$KV.settings.key{len(self._settings)}", value, message_id=value.decode())

    async def _wait_complete(self, phase: str) -> float:
        """Write a setting, and return the time until all sites have it and the hub has their events so far."""
        started_s, timeout_s = time.monotonic(), self._plan.timeout_s
        counts = {name: len(events) for name, events in self._sites.events.items()}
        async with self._connect() as client:
            await self._write_setting(client)
            late = {"copies": await wait_for_copies(client, counts, timeout_s)}
        late["mirrors"] = await wait_for_mirrors(self._sites, len(self._settings), timeout_s)
        for kind, names in late.items():
            if names:
                self._results.faults.append(
                    f"{phase}: the {kind} are incomplete after {timeout_s:.0f} s, at {min(names)}"
                )
        return time.monotonic() - started_s

    async def enrol_and_idle(self, total: int) -> None:
        async with self._phase(f"Enrolment, up to {total:,} sites"):
            await self._sites.grow(total=total, real=self._plan.real)
            await self._sites.send_one_each()
        await trio.sleep(CONFIRMATION_S)
        async with self._phase(f"Idle, {total:,} sites", completes=False):
            site = self._sites.real[0]
            before = site.carried_bytes
            await trio.sleep(self._plan.idle_s)
            per_minute = (site.carried_bytes - before) * 60 / self._plan.idle_s
        page = await trio.to_thread.run_sync(fetch_page, site.monitor_port, "/leafz", PAGE_TIMEOUT_S)
        (link,) = json.loads(page)["leafs"]
        self._results.footprints.append(Footprint(total, link["subscriptions"], per_minute))

    async def send_through_faults(self) -> None:
        async with self._sites.sending(self._plan.interval_s):
            async with self._phase("Steady events"):
                await trio.sleep(self._plan.steady_s)
            restart_ns = time.time_ns()
            async with self._phase("Rolling restart"):
                for name in NODES:
                    await self._hub.stop_gracefully(name)
                    await self._hub.start(name)
                # Later events are not waited for, so the outage can delay them.
                restarted_ns = time.time_ns()
            async with self._phase("Outage of half of the sites", completes=False):
                for site in self._sites.list_half():
                    site.cut()
                await trio.sleep(self._plan.outage_s)
                async with self._connect() as client:
                    await self._write_setting(client)
            return_ns = time.time_ns()
            async with self._phase("Return"):
                for site in self._sites.list_half():
                    site.restore()
        await self._wait_complete("The end")
        async with self._connect() as client:
            verdict = await verify_copies(client, self._sites.events)
        self._results.faults += verdict.faults + await verify_mirrors(self._sites, self._settings)
        self._record_delays(verdict, "in the rolling restart", range(restart_ns, restarted_ns))
        self._record_resumptions(verdict, return_ns)
        self._record_totals(verdict)

    def _record_delays(self, verdict: Verdict, label: str, period_ns: range) -> None:
        events = self._sites.events
        delays_s = [
            (stored_ns - event.time_ns) / 1e9
            for site, times_ns in verdict.stored_ns.items()
            for event, stored_ns in zip(events[site], times_ns, strict=True)
            if event.time_ns in period_ns
        ]
        self._record_spread(f"An event's delay {label}", delays_s)

    def _record_resumptions(self, verdict: Verdict, return_ns: int) -> None:
        """Take the simulated sites that have logged in again after the outage, and so have events waiting."""
        logins_s, resumptions_s = [], []
        for site in self._sites.simulated:
            login_ns, stored_ns = (
                site.connections_ns[-1] if site.connections_ns else 0,
                verdict.stored_ns.get(site.name),
            )
            if login_ns >= return_ns and stored_ns and stored_ns[-1] >= login_ns:
                logins_s.append((login_ns - return_ns) / 1e9)
                resumptions_s.append((stored_ns[bisect.bisect_left(stored_ns, login_ns)] - login_ns) / 1e9)
        self._record_spread("From the end of the outage to a site's login", logins_s)
        self._record_spread("From that login to its first stored event", resumptions_s)

    def _record_spread(self, name: str, seconds: list[float]) -> None:
        if seconds:
            spread = f"{format_figure(statistics.median(seconds))}, {format_figure(max(seconds))}"
            self._results.figures[f"{name}: median and longest, s"] = spread

    def _record_totals(self, verdict: Verdict) -> None:
        failed_logins = sum(each.failed_logins for each in self._sites.simulated)
        self._results.figures |= {
            "Failed connection attempts of simulated sites": f"{failed_logins:,}",
            "Events sent": f"{sum(map(len, self._sites.events.values())):,}",
            "Copies that differ from their site's stream": f"{len(verdict.faults):,}",
        }


async def measure(kind: ServerKind, folder: Path, plan: Plan, results: Results) -> None:
    """Run all phases with a hub of this kind. `results` keeps the earlier phases if one fails."""
    fleet = Deployment(kind, folder)
    try:
        hub, meter = await ShippedHub(fleet, grace_s=plan.grace_s).wait_ready(), HubMeter(fleet)
        if not hub.enrols:
            async with hub.registrar() as registrar:
                await registrar.create_bucket()
        tls = fleet.authority.client_context()
        async with simulated_sites(hub.leaf_ports, tls) as simulator, trio.open_nursery() as nursery:
            nursery.start_soon(meter.run)
            run = _Run(plan, hub, Sites(hub, simulator, nursery), meter, results)
            await run.enrol_and_idle(plan.few)
            await run.enrol_and_idle(plan.sites)
            await run.send_through_faults()
            nursery.cancel_scope.cancel()
    finally:
        for server in fleet.servers.values():
            server.discard()
