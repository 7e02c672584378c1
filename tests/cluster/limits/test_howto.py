"""Runs the configuration and the commands of docs/howto/rate-limits.md."""

from __future__ import annotations

import os
import time
from pathlib import Path

import trio

from tests.kit.nsc import Nsc, connect_options
from tests.kit.ports import free_ports
from tests.kit.rate_limits import WAIT_S, assert_slowed, shortest_s
from tests.kit.servers import REPOSITORY, ServerKind, running_server
from tests.kit.tenants import is_admitted
from tests.kit.tools import find_tool

PAGE = (REPOSITORY / "docs/howto/rate-limits.md").read_text()


def block(section: str, language: str) -> str:
    return PAGE.split(f"## {section}\n")[1].split(f"```{language}\n")[1].split("```")[0]


async def run_script(script: str, home: Path, **variables: str) -> str:
    variables |= {"PATH": f"{Path(find_tool('nats')).parent}:{os.environ['PATH']}", "HOME": str(home)}
    result = await trio.run_process(
        ["sh", "-ec", f"exec 2>&1\n{script}"], env=variables, capture_stdout=True, check=False
    )
    assert result.returncode == 0, result.stdout.decode()
    return result.stdout.decode()


async def test_configured_limits(login, tmp_path):
    config = block("Set a rate", "text")
    async with running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server:
        subscriber = await login(server, **{"user": "web", "pass": "change-me"})
        await subscriber.subscribe("orders.new")
        started = time.monotonic()
        await run_script(block("Set a rate", "sh"), tmp_path, NATS_URL=f"127.0.0.1:{server.client_port}")
        for _ in range(200):
            assert (await subscriber.expect_message(WAIT_S)).payload == b"hello"
        assert time.monotonic() - started >= shortest_s(200, per_s=100)
        monitor = f"http://127.0.0.1:{server.monitor_port}"
        output = await run_script(block("See who is limited", "sh"), tmp_path, MONITOR=monitor)
        assert '"max_msgs_per_sec": 2000' in output and 'rate_limit_wait_seconds_total{account="SHOP"' in output


async def test_tagged_limits(dial, tmp_path):
    nsc, (port,) = Nsc(tmp_path / "nsc"), free_ports(1)
    await nsc.run("add operator O --sys")
    await nsc.run(f"edit operator --account-jwt-server-url nats://127.0.0.1:{port}")
    for command in ("add account SHOP", "add user -a SHOP batch"):
        await nsc.run(command)
    config = await nsc.resolver_config(tmp_path / "jwt")
    async with running_server(ServerKind.NATSFLEET, config=config, listen=f"127.0.0.1:{port}") as server:
        for line in block("Rates in operator mode", "sh").splitlines():
            command = line.removeprefix("nsc ")
            await (
                nsc.push(command.removeprefix("push "), servers=1) if command.startswith("push") else nsc.run(command)
            )
        publisher, subscriber, extra = [await dial(server) for _ in range(3)]
        for client in (publisher, subscriber):
            await client.connect(**connect_options(client, nsc.creds("SHOP", "batch")))
        assert not await is_admitted(extra, **connect_options(extra, nsc.creds("SHOP", "batch")))
        await subscriber.subscribe("data")
        await assert_slowed(publisher, subscriber, per_s=100)
