"""Starts the workload clients and collects their reports."""

import json
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from tests.kit.servers import REPOSITORY

HERE = Path(__file__).parent


def client_command(name):
    if name == "nats-py":
        return [sys.executable, "-m", "tests.faults.planned.python_client"]
    program = REPOSITORY / ".tools/bin/planned-events-client"
    subprocess.run(["go", "build", "-C", HERE / "go_client", "-o", program], check=True)
    return [str(program)]


@asynccontextmanager
async def running_clients(commands, urls):
    """Run a client per name in `commands`. Yield a dict that gets each one's tallies when the block ends."""
    reports, processes = {}, {}
    try:
        for number, (name, command) in enumerate(commands.items()):
            # Each client starts at another node.
            process = processes[name] = await trio.lowlevel.open_process(
                [*command, ",".join(urls[number:] + urls[:number])], stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
            greeting = b""
            while not greeting.endswith(b"\n"):
                data = await process.stdout.receive_some()
                assert data, f"{name} has not started"
                greeting += data
        yield reports
        for process in processes.values():
            await process.stdin.aclose()
        for name, process in processes.items():
            reports[name] = json.loads(b"".join([data async for data in process.stdout]))
    finally:
        with trio.CancelScope(shield=True):
            for process in processes.values():
                process.kill()
                await process.wait()
                await process.stdio.aclose()


def list_errors(reports):
    """Return how often each error has occurred outside of a client's own reconnect."""
    return {
        f"{client} {operation}: {text}": count
        for client, report in reports.items()
        for operation, tally in report.items()
        for text, count in tally["errors"].items()
    }
