"""Three nodes and a browser that serve many tests of the console in turn, directly or through HTTPS behind nginx."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Literal
from urllib.parse import urlencode

from tests.kit.browser import Page, running_browser
from tests.kit.console import Operator, unused_link
from tests.kit.deployments import Deployment, deployment
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, node_names
from tests.kit.nginx import format_recipe, running_nginx
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind
from tests.kit.shared_clusters import SETTINGS, USERS

Way = Literal["direct", "proxy"]
WAYS: tuple[Way, ...] = ("direct", "proxy")
_CONFIG = """
fleet { console { login: true, trusted_proxies: ["127.0.0.1"] } }
leafnodes { listen: "127.0.0.1:-1" }
"""


class ClusterConsole(Operator):
    """An operator at the cluster's console. `account` is new, and is also the name and the password of its user.

    `js` is a client of that account on n1.
    """

    def __init__(self, page: Page, cluster: JetStreamCluster, js: JetStreamClient, urls: dict[str, str]) -> None:
        super().__init__(page)
        self.cluster = cluster
        self.account = cluster.user
        self.js = js
        self._urls = urls

    async def visit(self, page: str, *, node: str = "n1", user: str = "", width: int = 1280, **parameters) -> None:
        """Open a page of the account in a new tab, and log in as its user or as `user`, such as `sys`."""
        url = f"{self._urls[node]}?{urlencode({'page': page, 'account': self.account, **parameters})}"
        if url.startswith("https:"):
            await self.page.open(url, width=width)
            await self.page.wait_until("document.querySelector('section')")
        else:
            await self.page.open(f"{url}#link={await unused_link(self.cluster.fleet[node])}", width=width)
            await self.page.wait_until("document.querySelector('section') && document.querySelector('dialog[open]')")
        await self.log_in(user or self.account)


class ConsoleCluster:
    """The nodes keep their monitoring ports when they restart."""

    def __init__(self, fleet: Deployment, page: Page) -> None:
        self._page = page
        self._unused = list(USERS)
        self._urls: dict[Way, dict[str, str]] = {"direct": {}, "proxy": {}}
        self.proxy_config = ""
        options = {}
        for name in node_names(3):
            monitor_port, proxy_port = free_ports(2)
            upstream = f"http://127.0.0.1:{monitor_port}"
            options[name] = {"monitoring": False, "args": ["-m", str(monitor_port)]}
            self._urls["direct"][name] = f"{upstream}/ui"
            self._urls["proxy"][name] = f"https://127.0.0.1:{proxy_port}/nats/ui"
            self.proxy_config += format_recipe(fleet, upstream, listen=f"127.0.0.1:{proxy_port}")
        settings = replace(SETTINGS, more=SETTINGS.more + _CONFIG)
        self._cluster = JetStreamCluster(fleet, settings=settings, options=options).start()

    @asynccontextmanager
    async def new_console(self, way: Way) -> AsyncIterator[ClusterConsole]:
        """Yield the console of a healthy cluster. The test may leave nodes paused or killed."""
        cluster = self._cluster
        assert self._unused, "every account of the shared cluster has been used; add more to USERS"
        previous = cluster.user
        cluster.user = self._unused.pop()
        await self._page.close_tabs()
        await self._heal()
        if previous:  # Its idle consumers would become problems.
            async with cluster.client(user="sys") as system:
                await system.api(f"ACCOUNT.PURGE.{previous}")
        async with cluster.client() as js:
            try:
                yield ClusterConsole(self._page, cluster, js, self._urls[way])
            finally:
                print(cluster.fleet.logs())
        # The browser also logs each refusal and each failed request, which tests cause on purpose.
        assert [each for each in self._page.errors if "Failed to load resource" not in each] == []

    async def _heal(self) -> None:
        cluster = self._cluster
        for name in cluster.names:
            if name in cluster.fleet.servers:
                cluster.resume(name)
            else:
                cluster.start(name)
        await cluster.wait_ready()
        await cluster.wait_healthy()


@contextmanager
def running_console_cluster(folder: Path) -> Iterator[ConsoleCluster]:
    with deployment(ServerKind.NATSFLEET, folder) as fleet, running_browser(folder / "profile") as page:
        cluster = ConsoleCluster(fleet, page)
        with running_nginx(fleet, cluster.proxy_config):
            yield cluster
