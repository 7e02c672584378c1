"""Replaces nodes one at a time. An upgrade, a resumed upgrade and a rollback differ only in their target builds."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, TypedDict

from services.shared.client.errors import CommandError
from services.tools.command import progress
from services.tools.probe import probe
from services.tools.upgrade.checks import (
    BuildInfo,
    Tolerances,
    Verdict,
    check_build_compatible,
    check_can_stop,
    parse_verdict,
)
from services.tools.upgrade.deployment import Deployment, Node
from services.tools.upgrade.identity import fetch_varz
from services.tools.upgrade.journal import Journal

POLL_S: Final = 0.25
PROGRESS_S: Final = 5.0
PREFLIGHT_S: Final = 5.0
"""Long enough for an election.

If the cluster stays unhealthy for longer, the rollout fails before changing anything.
"""


class Outcome(TypedDict):
    """The output of `--json`: the new build of each node that was replaced, or would be in a dry run."""

    replaced: dict[str, str]


class _BuildError(CommandError):
    """The new build cannot run a node."""


class Rollout:
    """Drives an upgrade or rollback. `timeout_s` bounds each wait for the cluster."""

    def __init__(
        self,
        deployment: Deployment,
        nodes: Sequence[Node],
        journal: Journal,
        tolerances: Tolerances,
        *,
        timeout_s: float,
    ) -> None:
        if journal.replacing not in ("", *(node.handle for node in nodes)):
            raise CommandError(f"the last run stopped at {journal.replacing}, which is not among the nodes")
        self._deployment = deployment
        self._nodes = sorted(nodes, key=lambda node: node.handle != journal.replacing)
        self._journal = journal
        self._tolerances = tolerances
        self._timeout_s = timeout_s

    def upgrade(self, build: str, *, dry_run: bool) -> Outcome:
        """Upgrade all nodes to `build`."""
        current = self._preflight()
        targets = {node: self._deployment.resolve(node, build) for node in self._nodes}
        journal, first = self._journal, self._nodes[0]
        if self._deployment.has_shared_build:
            # If `--to` is the shared tag, an interrupted run has moved it back to the old build.
            if build in journal.resolved and targets[first] == journal.previous.get(first.handle):
                targets = dict.fromkeys(self._nodes, journal.resolved[build])
            journal.resolved = {build: targets[first]}
        if journal.is_finished and targets != current:
            journal.previous = {node.handle: old_build for node, old_build in current.items()}
        try:
            return self._roll(current, targets, dry_run=dry_run)
        except _BuildError as error:
            if dry_run or not self._deployment.has_shared_build:
                raise
            raise CommandError(f"{error}\n{self._undo()}") from None

    def _undo(self) -> str:
        """Take a failed build off all nodes and off the name that they share. Return how that ended."""
        try:
            if self._journal.is_finished:
                for node in self._nodes:
                    self._deployment.set_shared_build(node, self._deployment.current_build(node))
                return "No node was touched."
            progress("The build has failed; rolling back")
            self._nodes.sort(key=lambda node: node.handle != self._journal.replacing)
            self.roll_back(dry_run=False)
        except CommandError as error:
            return f"Undoing the upgrade has failed too: {error}"
        return "All nodes run their previous build again."

    def roll_back(self, *, dry_run: bool) -> Outcome:
        """Return each node to the build that it ran before the last upgrade."""
        previous = self._journal.previous
        if unknown := [node.handle for node in self._nodes if node.handle not in previous]:
            raise CommandError(f"the state file has no earlier build of {', '.join(unknown)}; name one with --to")
        return self._roll(self._preflight(), {node: previous[node.handle] for node in self._nodes}, dry_run=dry_run)

    def finalize(self, *, dry_run: bool) -> Outcome:
        """Allow the cluster to write its newest store format."""
        if not self._journal.is_finished:
            raise CommandError("finish or roll back the upgrade before finalizing")
        self._preflight()
        self._check_admin(self._nodes[0])
        progress("Would finalize the stored format" if dry_run else self._admin(self._nodes[0], "finalize"))
        return Outcome(replaced={})

    def _preflight(self) -> dict[Node, str]:
        """Check health and return each node's build, skipping a node whose replacement was interrupted."""
        nodes, current = [node for node in self._nodes if node.handle != self._journal.replacing], {}
        # Skip the health checks when resuming: with one node down, an R2 stream makes the others unhealthy too.
        for node in () if self._journal.replacing else nodes:
            try:
                self._wait(f"{node.handle} is not healthy", partial(_health_problem, node), PREFLIGHT_S)
            except CommandError as error:
                raise CommandError(
                    f"{error}\nNothing was changed. If an interrupted run has stopped a node, name its state file with "
                    "--state, or start that node yourself and run again."
                ) from None
        for node in nodes:
            current[node] = self._deployment.current_build(node)
            self._deployment.check_url(node)
        return current

    def _check_admin(self, node: Node) -> None:
        """Check the system user, and that it reaches this node instead of a namesake in another cluster."""
        found = re.search(r"server ID is (\w+)", self._admin(node, "check"))  # release 0.2.0 prints no ID
        if found and found[1] != fetch_varz(node)["server_id"]:
            raise CommandError(f"NATS_URL leads to another cluster than {node.monitor_url}")

    def _roll(self, current: Mapping[Node, str], targets: Mapping[Node, str], *, dry_run: bool) -> Outcome:
        pending = [node for node in self._nodes if current.get(node) != targets[node]]
        for node in pending:
            version = self._check_build(node, targets[node])
            progress(f"{node.handle}: {current.get(node, 'interrupted')} -> {targets[node]} ({version})")
            if not self._journal.replacing:
                self._wait_until_safe(node, PREFLIGHT_S)
                self._check_admin(node)
            for stream in _fetch_verdict(node)["would_pause"]:
                progress(f"  R1 stream '{stream['account']} > {stream['stream']}' pauses during the restart")
        outcome = Outcome(replaced={node.handle: targets[node] for node in pending})
        if dry_run:
            progress(f"Dry run: {len(pending)} node(s) would be replaced.")
            return outcome
        for number, node in enumerate(pending, 1):
            progress(f"[{number}/{len(pending)}] {node.handle}")
            try:
                self._replace(node, targets[node])
            except CommandError as error:
                is_shared = self._deployment.has_shared_build
                if is_shared and isinstance(error, _BuildError):
                    raise
                advice = " Do that before `docker compose up`, which replaces several nodes at once." * is_shared
                raise CommandError(
                    f"{error}\nNo further node was touched. Run again to resume, or use --rollback.{advice}"
                ) from None
        for node in self._nodes:
            self._deployment.set_shared_build(node, targets[node])
        for node in self._nodes:
            progress(f"Rebalancing {node.handle}: {self._admin(node, 'balance')}")
        self._journal.is_finished = True
        self._journal.save()
        progress(f"Done: replaced {len(pending)} node(s).")
        return outcome

    def _check_build(self, node: Node, build: str) -> str:
        try:
            info: BuildInfo = json.loads(self._deployment.version(node, build))
        except CommandError as error:
            raise _BuildError(str(error)) from None
        except ValueError:
            raise _BuildError(f"{build} has no `version --json`, so it cannot be rolled out node by node") from None
        for other in self._nodes:
            if reason := check_build_compatible(info, _fetch_verdict(other)):
                raise _BuildError(f"refusing {build}: {reason}")
        try:
            if not self._tolerances.unchecked_config:
                self._deployment.check_config(node, build)
        except CommandError as error:
            raise _BuildError(
                f"{build} did not start, or rejects the configuration of {node.handle}: {error}"
            ) from None
        return f"version {info['version']}"

    def _replace(self, node: Node, build: str) -> None:
        journal = self._journal
        if journal.replacing != node.handle or not _health_problem(node):
            self._wait_until_safe(node, self._timeout_s)
            progress(f"  safe to stop; {self._admin(node, 'drain')}")
        self._wait_until_safe(node, self._timeout_s)
        journal.replacing, journal.is_finished = node.handle, False
        journal.save()
        progress("  lame duck mode")
        self._deployment.stop(node)
        if probe(f"{node.monitor_url}/healthz?js-enabled-only=true").status == 200:
            self._start(node, build)
            raise CommandError(
                f"{node.monitor_url} responded while {node.handle} was stopped, so it is another node's URL"
            )
        progress("  starting")
        self._start(node, build)

        def problem() -> str:
            if report := self._deployment.exit_report(node):
                raise _BuildError(f"{node.handle} did not start: {report}")
            return next(filter(None, map(_health_problem, [node, *self._nodes])), "")

        self._wait("the cluster has not caught up", problem, self._timeout_s)
        journal.replacing = ""
        journal.save()
        self._deployment.release(node)
        progress("  caught up")

    def _start(self, node: Node, build: str) -> None:
        try:
            self._deployment.start(node, build)
        except CommandError as error:
            raise _BuildError(str(error)) from None
        finally:
            self._deployment.set_shared_build(node, self._journal.previous.get(node.handle, build))

    def _wait_until_safe(self, node: Node, timeout_s: float) -> None:
        def find_blocker() -> str:
            verdict = _fetch_verdict(node)
            is_down_already = node.handle == self._journal.replacing and verdict["error"]
            return "" if is_down_already else check_can_stop(verdict, self._tolerances)

        self._wait(f"{node.handle} is not safe to stop", find_blocker, timeout_s)

    def _wait(self, label: str, problem: Callable[[], str], timeout_s: float) -> None:
        start_s = reported_s = time.monotonic()
        while reason := problem():
            now_s = time.monotonic()
            if now_s - start_s >= timeout_s:
                raise CommandError(f"{label}: {reason}")
            if now_s - reported_s >= PROGRESS_S:
                reported_s = now_s
                progress(f"  waiting, {label}: {reason}")
            time.sleep(POLL_S)

    def _admin(self, node: Node, action: str) -> str:
        verdict = _fetch_verdict(node)
        if verdict["error"]:
            raise CommandError(f"{node.handle}: {verdict['error']}")
        return self._deployment.admin(node, [action, "--", verdict["server"]])


def _fetch_verdict(node: Node) -> Verdict:
    return parse_verdict(probe(f"{node.monitor_url}/safe-to-stop"))


def _health_problem(node: Node) -> str:
    response = probe(f"{node.monitor_url}/healthz")
    return "" if response.status == 200 else response.text or f"status {response.status}"
