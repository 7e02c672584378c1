"""Among 1,000 enrolled sites, the console and an alert name the trouble of the first and of the last, and no other.

Those two are real nodes. The hub and Prometheus have the shipped timeouts and rules. The environment variable
`CONSOLE_SCREENSHOTS` can name a folder for screenshots.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import trio

from tests.kit.browser import browser
from tests.kit.console import Operator, column, load_page, problems
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.many_sites.all_sites import Sites, format_site_name
from tests.kit.many_sites.hub import NODES, ShippedHub
from tests.kit.many_sites.real_site import running_clone
from tests.kit.many_sites.site import simulated_sites
from tests.kit.prometheus import Prometheus, running_prometheus
from tests.kit.servers import Server
from tests.kit.small_disks import small_disk

SITES: Final = 1000
ENDS: Final = [format_site_name(1), format_site_name(SITES)]
DISK_MEGABYTES: Final = 1024
LEFT_BYTES: Final = 80 << 20
WITHIN_S: Final = 180
POLL_S: Final = 2


class Symptom(NamedTuple):
    """`state` is on the page of sites, `title` in the list of problems, and the alert's `label` has the site's name."""

    kind: str
    state: str
    title: str
    label: str


FULL_DISK: Final = Symptom("SiteDiskLow", "disk nearly full", "The disk of edge site {} is nearly full", "reason")
SILENCE: Final = Symptom("LeafnodeMissing", "disconnected", "Edge site {} is disconnected", "remote")
DUPLICATE: Final = Symptom("LeafnodeDuplicated", "duplicate name", "Two edge sites are named {}", "reason")


class Observer:
    """Looks at one node's console, and at the alerts of all."""

    def __init__(self, node: Server, prometheus: Prometheus, profiles: Path) -> None:
        self._node = node
        self._prometheus = prometheus
        self._profiles = profiles

    async def until_all_are_well(self) -> None:
        async def are_well() -> bool:
            table = (await load_page(self._node, "sites"))["Edge sites"]
            return table["paging"]["total"] == SITES and set(column(table, 1)) == {"connected"}

        await eventually(are_well, within_s=WITHIN_S, poll_s=POLL_S)

    async def until_named(self, symptom: Symptom) -> None:
        async def list_alerted() -> list[str]:
            query = f'ALERTS{{alertname="Natsfleet{symptom.kind}", alertstate="firing"}}'
            names = sorted(each[symptom.label] for each in await trio.to_thread.run_sync(self._prometheus.query, query))
            return names if set(names) >= set(ENDS) else []

        assert await eventually(list_alerted, within_s=WITHIN_S, poll_s=POLL_S, what=symptom.kind) == ENDS
        assert sorted(each["leafnode"] for each in await problems(self._node, symptom.kind)) == ENDS
        async with browser(self._profiles / symptom.kind) as page:
            operator = Operator(page)
            await operator.open(self._node)
            for name in ENDS:
                await operator.sees(symptom.title.format(name))
            await _save_screenshot(operator, f"{symptom.kind}-problems")
            await operator.click("Sites", "header")
            await operator.sees(symptom.state)
            await _save_screenshot(operator, f"{symptom.kind}-sites")
            rows = await page.evaluate(
                "[...document.querySelectorAll('tbody tr')].map((row) => [0, 1].map((at) => row.cells[at].innerText))"
            )
            assert sorted(rows[:2]) == [[name, symptom.state] for name in ENDS] and rows[2][1] == "connected"
            await operator.click(ENDS[-1], "main")
            await operator.sees(symptom.title.format(ENDS[-1]))
            await _save_screenshot(operator, f"{symptom.kind}-site")
            assert page.errors == []


async def _save_screenshot(operator: Operator, name: str) -> None:
    if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
        await operator.page.screenshot(f"{folder}/{name}.png")


@contextmanager
def nearly_full(directory: Path) -> Iterator[None]:
    with (directory / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(directory).free - LEFT_BYTES)
    yield
    (directory / "filler").unlink()


async def test_trouble_of_the_first_and_the_last_site_is_named(fleet: Deployment, tmp_path: Path) -> None:
    hub = await ShippedHub(fleet).wait_ready()
    async with AsyncExitStack() as stack:
        for name in ENDS:
            (fleet.folder / name).mkdir()
            stack.enter_context(small_disk(fleet.folder / name, megabytes=DISK_MEGABYTES))
        ports = [fleet[name].monitor_port for name in NODES]
        prometheus = stack.enter_context(running_prometheus(tmp_path / "prometheus", ports))
        simulator = await stack.enter_async_context(simulated_sites(hub.leaf_ports, fleet.authority.client_context()))
        nursery = await stack.enter_async_context(trio.open_nursery())
        sites, observer = Sites(hub, simulator, nursery), Observer(fleet["n1"], prometheus, tmp_path)
        await sites.grow(total=SITES - 1, real=1)
        await sites.add_real()
        assert [site.name for site in sites.real] == ENDS
        await observer.until_all_are_well()

        with nearly_full(fleet.folder / ENDS[0]), nearly_full(fleet.folder / ENDS[1]):
            await observer.until_named(FULL_DISK)
        await observer.until_all_are_well()

        for site in sites.real:
            site.cut()
        await observer.until_named(SILENCE)
        for site in sites.real:
            site.restore()
        await observer.until_all_are_well()

        with ExitStack() as clones:
            for name in ENDS:
                clones.enter_context(running_clone(hub, name))
            await observer.until_named(DUPLICATE)
        nursery.cancel_scope.cancel()
