"""Browser tests for the dashboard."""

from __future__ import annotations

from pathlib import Path

from tests.kit.browser import browser
from tests.kit.clusters import clustered_pair, wait_for_delivery
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind
from tests.kit.topologies import single

OURS = ServerKind.NATSFLEET


async def test_dashboard_shows_servers_routes_and_receivers(tmp_path: Path) -> None:
    async with (
        clustered_pair((OURS, OURS), monitoring=True) as (seed, joiner),
        raw_client(seed) as publisher,
        raw_client(joiner) as subscriber,
        browser(tmp_path) as page,
    ):
        await publisher.connect()
        await subscriber.connect()
        await subscriber.subscribe("orders.*", sid="1")
        await wait_for_delivery(publisher, subscriber, "probe")
        await page.open(f"http://127.0.0.1:{seed.monitor_port}/ui")
        await page.wait_until("document.querySelectorAll('#servers tbody tr').length == 2")
        await page.wait_until("document.querySelector('#state').textContent == 'All 2 servers are healthy'")
        await page.wait_until("document.querySelectorAll('#map line').length == 1")
        await page.evaluate("document.querySelector('#why [name=subject]').value = 'orders.new'")
        await page.evaluate("document.querySelector('#why').requestSubmit()")
        await page.wait_until("document.querySelector('#receivers li li')?.textContent.includes('orders.*')")
        assert page.errors == []


async def test_dashboard_shows_streams_and_consumer_backlog(tmp_path: Path) -> None:
    async with single(OURS) as servers, browser(tmp_path) as page:
        await page.open(f"http://127.0.0.1:{servers['n1'].monitor_port}/ui")
        for table, expected in (("streams", "ORDERS $G n1 5"), ("consumers", "DUR ORDERS $G 3 1 0")):
            cells = f"[...document.querySelectorAll('#{table} tbody tr > *')].map((cell) => cell.textContent)"
            await page.wait_until(f"{cells}.join(' ').startsWith('{expected}')")
        assert page.errors == []
