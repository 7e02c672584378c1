"""Edge sites and their hub. The operators' commands enrol each site, which then runs the real roles."""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from functools import partial

import msgspec
import trio

from natsfleet.shared.client.client import connect
from natsfleet.shared.problems.site_checks import merge_sites
from natsfleet.shared.system.enrolment import AddSite
from natsfleet.shared.system.reports import EdgeSite, RouterReport
from natsfleet.tools.backup import app as backup_app
from natsfleet.tools.backup import restore_app
from natsfleet.tools.edge.hub import add_site
from natsfleet.tools.edge.join import set_up_site
from natsfleet.tools.edge.site_files import SITE_FILE
from tests.faults.history.clients import CONNECTION_ERRORS
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.raw_client import Message
from tests.kit.servers import REPOSITORY
from tests.simulator.machines import MACHINES
from tests.simulator.nodes import LEAF_PORT, Node, Surroundings
from tests.simulator.tools import build_settings, run_tool

DAY_S = 86_400
TOKEN_LIFETIME_S = 365 * DAY_S
REPORT_S = 1.0
"""A hub's node that takes longer for its report is left out."""
READ_S = 5.0
REPEAT_S = 120.0
"""For this long, the operator repeats a command that must succeed."""
_SHIPPED_TEMPLATE = (REPOSITORY / "deploy/cluster/sites.conf").read_text()


def site_names(count: int) -> list[str]:
    return [f"s{number}" for number in range(1, count + 1)]


def format_hub_config(*, replicas: int, edge: str = "") -> str:
    """Return what the nodes of a hub have beside their domain: the shipped template without TLS, and `edge` on top of it."""
    template = _SHIPPED_TEMPLATE.replace("num_replicas: 3", f"num_replicas: {replicas}")
    return f"""
        leafnodes {{
            listen: "127.0.0.1:{LEAF_PORT}", no_advertise: true, ping_interval: "12s", ping_max: 2
        }}
        {template.replace("secrets/ca.pem", "")}
        fleet {{ edge {{ account: APP, streams {{ EVENTS {{ hub {{ allow_direct: true }} }} }} }} }}
        fleet {{ edge {{ {edge} }} }}
    """


async def read_stream(node: Node, name: str) -> list[Message] | None:
    """Read all messages with one direct get. Return None unless the read was complete."""
    messages: list[Message] = []
    with suppress(*CONNECTION_ERRORS), trio.fail_after(READ_S):
        async with jetstream_client(node) as js:
            await js.send(f"$JS.API.DIRECT.GET.{name}", b'{"seq": 1, "batch": 1000000}')
            while (message := await js.client.expect_message()).header.startswith(b"NATS/1.0\r\n"):
                messages.append(message)
        if message.header.startswith(b"NATS/1.0 404") and not messages:
            return messages
        if message.header.startswith(b"NATS/1.0 204") and b"Nats-Num-Pending: 0\r" in message.header:
            return messages
    return None


class Site(Node):
    """The device of a site. `more` is added to the configuration that `natsfleet edge join` writes."""

    def __init__(self, name: str, surroundings: Surroundings, *, more: str = "") -> None:
        super().__init__(name, surroundings)
        self.more = more
        self.bytes_per_s: int | None = None
        """The present limit on the bandwidth of its link."""
        self._ended_limits: list[tuple[float, int]] = []
        """The time at which each earlier limit was lifted or changed, and its rate."""

    def join(self, token: str) -> None:
        """Set the device up with an empty disk, and start it."""
        if self.directory.exists():
            self.cut_power()
            shutil.rmtree(self.directory)
        set_up_site(self.directory, token)
        self.start()

    def start(self) -> None:
        self.configure(f'include "{SITE_FILE}"\n{self.more}')
        super().start()

    def client(self) -> AbstractAsyncContextManager[JetStreamClient]:
        return jetstream_client(self)

    def cut_off(self) -> AbstractContextManager[None]:
        """Hold all bytes to and from the site, without closing its connection."""
        return self._network.cut(*self._network.list_directions(self.interface))

    def lose_connection(self) -> None:
        """Close the site's connection. What it has sent and the hub has not received is lost."""
        MACHINES.close_connections(self.machine.number, True)

    def limit_bandwidth(self, bytes_per_s: int | None) -> None:
        """Limit each direction of the site's link, or lift the limit."""
        if self.bytes_per_s is not None:
            self._ended_limits.append((trio.current_time(), self.bytes_per_s))
        self.bytes_per_s = bytes_per_s
        MACHINES.set_bandwidth(self.machine.number, bytes_per_s)

    def was_slower_than(self, bytes_per_s: int, *, within_s: float) -> bool:
        """Return whether the link has had a lower limit at any time in the last seconds."""
        if self.bytes_per_s is not None and self.bytes_per_s < bytes_per_s:
            return True
        since_s = trio.current_time() - within_s
        return any(ended_s > since_s and rate < bytes_per_s for ended_s, rate in self._ended_limits)


class Hub:
    """What an operator does at the hub, whose nodes have the users `app` and `sys`."""

    def __init__(self, nodes: Iterable[Node], surroundings: Surroundings) -> None:
        self._nodes, self._surroundings = list(nodes), surroundings
        self.sites: dict[str, Site] = {}

    def add_device(self, name: str, *, more: str = "") -> Site:
        """Return a machine that is yet to be enrolled."""
        self.sites[name] = Site(name, self._surroundings, more=more)
        return self.sites[name]

    async def enrol(self, site: Site) -> None:
        """Add a site and start it. If it has a device already, replace that with an empty one."""
        request = AddSite(
            name=site.name,
            lifetime_s=TOKEN_LIFETIME_S,
            replaces=site.directory.exists(),
            urls=[f"{node.host}:{LEAF_PORT}" for node in self._nodes],
            allows_plaintext=True,
        )
        tokens: list[str] = []

        async def add() -> None:
            async with connect(build_settings(self._nodes, "sys")) as client:
                tokens.append((await add_site(client, request))["token"])

        await self._repeat(f"edge add {site.name}", add)
        site.join(tokens[-1])

    def skip_days(self, days: int) -> None:
        """Let time pass at once. To every machine, it is as if it had been suspended."""
        self._surroundings.scheduler.skip(days * DAY_S * 10**9)

    async def back_up(self) -> None:
        options = backup_app.build_parser().parse_args(self._list_backup_arguments())
        await self._repeat("backup", partial(backup_app._back_up, options))

    async def restore(self, streams: Collection[str] = ()) -> None:
        """Replace these streams, or all, with those of the latest backup."""
        chosen = [f"--stream={name}" for name in streams]
        options = restore_app.build_parser().parse_args([*self._list_backup_arguments(), "--replace", *chosen])
        await self._repeat("restore", partial(restore_app._restore, options))

    def _list_backup_arguments(self) -> list[str]:
        location, settings = self._surroundings.directory / "backup-of-the-hub", build_settings(self._nodes, "app")
        return [str(location), f"--server={settings.url}", "--user=app", "--password=app", "--no-context"]

    async def _repeat(self, name: str, command: Callable[[], Awaitable[object]]) -> None:
        attempt = partial(run_tool, name, command, self._surroundings.log)
        await eventually(attempt, within_s=REPEAT_S, poll_s=1, what=f"natsfleet {name} to succeed")

    async def describe(self, site: Site) -> EdgeSite | None:
        """Return the site's row on the console's page of sites."""
        reports: list[RouterReport] = []
        for node in self._nodes:
            with suppress(*CONNECTION_ERRORS), trio.fail_after(REPORT_S):
                async with jetstream_client(node, "sys") as js:
                    response = await js.request(f"$SYS.REQ.SERVER.{node.server_id}.NODEZ")
                    reports.append(msgspec.convert(response.json()["data"], RouterReport))
        return next((each for each in merge_sites(reports) if each.name == site.name), None)

    async def wait_connected(self, site: Site) -> None:
        async def has_reported() -> bool:
            row = await self.describe(site)
            return row is not None and row.is_connected and row.status is not None

        await eventually(has_reported, within_s=REPEAT_S, poll_s=0.25, what=f"a status of {site.name} at the hub")
