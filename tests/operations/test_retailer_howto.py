"""Runs the files and the commands of docs/howto/retailer.md, on free ports of this machine."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.kit.eventually import eventually
from tests.kit.ports import free_ports
from tests.kit.servers import REPOSITORY, find_natsfleet, server_environment
from tests.kit.tools import Tool, find_tool

PORTS = ("4222", "8222", "7422", "4225", "8225", "8883")
STOP_TIMEOUT_S = 30.0


def read_blocks() -> list[str]:
    """Return the page's code blocks, for a hub and a shop that listen on loopback."""
    page = (REPOSITORY / "docs/howto/retailer.md").read_text()
    ports = dict(zip(PORTS, free_ports(len(PORTS)), strict=True))
    page = re.sub("|".join(PORTS), lambda found: str(ports[found[0]]), page)
    page = re.sub(r"\w+\.example\.com", "localhost", page).replace("0.0.0.0", "127.0.0.1")
    page = re.sub(r"port: (\d+)", r'listen: "127.0.0.1:\1"', page)
    return re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)


class Machine:
    """A directory with its terminals. `login` has the commands that the second terminal begins with."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder, self.login = folder, ""
        programs = [
            str(Path(each).parent) for each in (find_natsfleet(), find_tool("nats"), find_tool("mosquitto_pub"))
        ]
        self._environment = server_environment() | {"PATH": ":".join([*programs, os.environ["PATH"]])}

    async def run(self, commands: str) -> str:
        shell = Tool("bash", home=self.folder, environment=self._environment)
        return (await shell.run("-e", "-o", "pipefail", "-c", self.login + commands)).text

    async def wait_for(self, condition: str) -> None:
        """Stand in for the time that a reader takes to get to the other machine."""

        async def holds() -> bool:
            return "it holds" in await self.run(f"if {condition}; then echo it holds; fi")

        await eventually(holds, within_s=30, what=condition)

    @contextmanager
    def serving(self, commands: str) -> Iterator[None]:
        """Run commands of which the last is a server."""
        *setup, server = commands.splitlines()
        script, log = "\n".join([*setup, f"exec {server}"]), self.folder / "server.log"
        with log.open("wb") as output:
            process = subprocess.Popen(["bash", "-ec", script], cwd=self.folder, env=self._environment, stderr=output)
        try:
            yield
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait(STOP_TIMEOUT_S)
            print(log.read_text())

    async def wait_ready(self) -> None:
        await eventually(lambda: "Server is ready" in (self.folder / "server.log").read_text(), within_s=30)


async def test_retailer_is_set_up_from_nothing(tmp_path: Path) -> None:
    blocks = iter(read_blocks())
    hub, shop = Machine(tmp_path / "hub"), Machine(tmp_path / "shop")
    with ExitStack() as servers:
        await hub.run(next(blocks))
        (hub.folder / "retail.conf").write_text(next(blocks))
        servers.enter_context(hub.serving(next(blocks)))
        await hub.wait_ready()
        hub.login = next(blocks)
        (token,) = re.findall(r"natsfleet edge join (\S+)", await hub.run(next(blocks)))

        await shop.run(next(blocks).replace("TOKEN", token))
        (shop.folder / "data/site.conf").write_text(next(blocks))
        servers.enter_context(shop.serving(next(blocks)))
        await shop.wait_ready()
        shop.login = next(blocks)
        await hub.wait_for(f"{next(blocks).strip()} | grep 'store7 *connected'")

        await shop.run(next(blocks))
        await hub.wait_for("nats stream get SALES 1")
        sale, headers = await hub.run(next(blocks)), next(blocks).splitlines()
        await hub.wait_for("nats stream get FAILED 1")
        for output in (sale, await hub.run(next(blocks))):
            assert all(part in output for part in ("sales.store7.till1", '"cents":199', *headers)), output

        await hub.run(next(blocks))
        await shop.wait_for("nats kv get prices 4711 && nats object info firmware till-2.1.bin")
        assert (await shop.run(next(blocks))).startswith("199")
        assert (shop.folder / "till-2.1.bin").read_bytes() == (hub.folder / "till-2.1.bin").read_bytes()

        assert "SITE_store7" in await hub.run(next(blocks))
        received = re.findall(r"subj: (\S+)", await shop.run(next(blocks)))
        assert received == ["commands.site.store7.install", "commands.all.recall"]

        assert re.search(r"store7 +revoked", await hub.run(next(blocks)))
    assert next(blocks, None) is None, "every block of the page has run"
