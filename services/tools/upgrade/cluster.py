"""What a rollout asks of the running cluster: the moves of leaders, and waits for a condition."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.command import progress
from natsfleet.tools.upgrade.deployment import Deployment, Node
from natsfleet.tools.upgrade.monitors import Monitors

POLL_S: Final = 0.25
PROGRESS_S: Final = 5.0


class NoAccessError(CommandError):
    """`natsfleet admin` reaches the system account beside no node."""


class Admin:
    """Runs `natsfleet admin` beside any node where it works.

    It does not work beside a node that has no system account.
    """

    def __init__(self, deployment: Deployment, monitors: Monitors, nodes: Sequence[Node]) -> None:
        self._monitors = monitors
        self._deployment = deployment
        self._nodes = nodes
        self._errors: dict[Node, str] = {}
        """For each node that was tried since it started, why the command fails beside it, or an empty string."""

    def on_replaced(self, node: Node) -> None:
        """Forget what was found out about a node's previous build."""
        self._errors.pop(node, None)

    def find_access(self, node: Node) -> Node:
        """Return a node beside which the command works, preferably this one. Raise NoAccessError."""
        working = [each for each, error in self._errors.items() if not error]
        for each in (*[node] * (node in working), *working, node, *self._nodes):
            if each not in self._errors:
                self._errors[each] = self._try(each)
            if not self._errors[each]:
                return each
        raise NoAccessError(self._errors[node])

    def run(self, node: Node, action: str) -> str:
        """Perform an action on a node, and return the command's output."""
        beside = self.find_access(node)
        return self._deployment.admin(beside, [action, "--", self._monitors.fetch_name(node)])

    def _try(self, node: Node) -> str:
        try:
            output = self._deployment.admin(node, ["check", "--", self._monitors.fetch_name(node)])
        except CommandError as error:
            return str(error)
        found = re.search(r"server ID is (\w+)", output)
        if found and found[1] != self._monitors.fetch_varz(node)["server_id"]:
            raise CommandError(f"NATS_URL leads to another cluster than {node.monitor_url}")
        return ""


def wait(label: str, problem: Callable[[], str], timeout_s: float) -> None:
    """Wait until `problem` returns nothing. Raise CommandError with its last answer after the timeout."""
    start_s = reported_s = time.monotonic()
    while reason := problem():
        now_s = time.monotonic()
        if now_s - start_s >= timeout_s:
            raise CommandError(f"{label}: {reason}")
        if now_s - reported_s >= PROGRESS_S:
            reported_s = now_s
            progress(f"  waiting, {label}: {reason}")
        time.sleep(POLL_S)
