"""Runs the operators' commands within a simulation."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

import trio

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.settings import ConnectionSettings
from tests.simulator.log import Log
from tests.simulator.nodes import Node

PATIENCE_S = 30.0
"""The operator interrupts a command after this time."""


def build_settings(nodes: Iterable[Node], user: str) -> ConnectionSettings:
    """The command tries the nodes in this order."""
    urls = ",".join(f"{node.host}:{node.client_port}" for node in nodes)
    return ConnectionSettings(url=urls, user=user, password=user)


async def run_tool(name: str, command: Callable[[], Awaitable[object]], log: Log) -> bool:
    """Log the outcome of a command, and return whether it would exit with 0."""
    outcome = "interrupted"
    with trio.move_on_after(PATIENCE_S):
        try:
            await command()
            outcome = "ok"
        except CommandError as error:
            outcome = str(error)
    log.write("operator", f"{name}: {outcome}")
    return outcome == "ok"
