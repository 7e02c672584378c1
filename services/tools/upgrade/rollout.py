"""Brings one node at a time up to date. An upgrade, a change of settings and a rollback differ only in their targets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.wire.plurals import counted
from natsfleet.tools.command import progress
from natsfleet.tools.probe import probe
from natsfleet.tools.upgrade.checks import Tolerances, check_can_stop
from natsfleet.tools.upgrade.cluster import Admin, NoAccessError, wait
from natsfleet.tools.upgrade.deployment import Deployment, Node
from natsfleet.tools.upgrade.journal import Journal
from natsfleet.tools.upgrade.kept_files import KeptFiles
from natsfleet.tools.upgrade.monitors import LIVENESS_PAGE, Monitors
from natsfleet.tools.upgrade.plan import BuildError, Planner, Step

PREFLIGHT_S: Final = 5.0
"""Long enough for an election.

If the cluster stays unhealthy for longer, the rollout fails before changing anything.
"""


class Outcome(TypedDict):
    """The output of `--json`: the new build of each node that was replaced, and the nodes that were reloaded.

    A dry run reports what it would do.
    """

    replaced: dict[str, str]
    reloaded: list[str]


class Rollout:
    """Drives a change or its rollback. `timeout_s` bounds each wait for the cluster."""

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
        self.nodes = sorted(nodes, key=lambda node: node.handle != journal.replacing)
        self._journal = journal
        self._tolerances = tolerances
        self._timeout_s = timeout_s
        self.monitors = Monitors(deployment)
        self.planner = Planner(deployment, self.monitors, nodes, tolerances)
        self._admin = Admin(deployment, self.monitors, nodes)
        self._files = KeptFiles(deployment, nodes, journal)

    def change(self, build: str | None, *, restarts: bool, dry_run: bool) -> Outcome:
        """Give all nodes their current definition and settings, and `build` unless that is None."""
        journal, current = self._journal, self.preflight()
        if journal.secret_step not in ("", "done", "retired"):
            raise CommandError(
                f"the replacement of the {journal.secret} secret is unfinished; resume it or roll it back"
            )
        targets = self.running_builds(current) if build is None else self._resolve(build)
        is_new = journal.is_finished
        if is_new or not journal.restarts:
            journal.restarts = [node.handle for node in self.nodes if restarts]
        try:
            steps = self.plan(current, targets)
            if steps and not dry_run:
                self._record(current, steps, is_new=is_new)
            return self.execute(steps, targets, dry_run=dry_run)
        except BuildError as error:
            if dry_run or not self._deployment.has_shared_build:
                raise
            raise CommandError(f"{error}\n{self._undo()}") from None

    def running_builds(self, current: Mapping[Node, str]) -> dict[Node, str]:
        """Return the targets of a change that names no build: what runs, or what an interrupted change was heading for."""
        heading_for = {} if self._journal.is_finished else self._journal.previous | self._journal.targets
        return {node: heading_for.get(node.handle) or current[node] for node in self.nodes}

    def _resolve(self, build: str) -> dict[Node, str]:
        targets = {node: self._deployment.resolve(node, build) for node in self.nodes}
        journal, first = self._journal, self.nodes[0]
        if self._deployment.has_shared_build:
            # If `--to` is the shared tag, an interrupted run has moved it back to the old build.
            if build in journal.resolved and targets[first] == journal.previous.get(first.handle):
                targets = dict.fromkeys(self.nodes, journal.resolved[build])
            journal.resolved = {build: targets[first]}
        return targets

    def _record(self, current: Mapping[Node, str], steps: Sequence[Step], *, is_new: bool) -> None:
        """Keep all that a rollback needs."""
        journal = self._journal
        self._files.keep({step.node: step.files for step in steps}, is_new_change=is_new)
        if is_new:
            journal.previous = {node.handle: build for node, build in current.items()}
            journal.definitions = self._deployment.keep_definitions(outdated=journal.definitions)
            journal.is_final, journal.secret, journal.secret_step = False, "", ""
        journal.save()

    def _undo(self) -> str:
        """Take a failed change off all nodes, and off the name that they share. Return how that ended."""
        try:
            if self._journal.is_finished:
                self._deployment.use_previous_definitions(None)
                self._deployment.publish_definitions()
                for node in self.nodes:
                    self._deployment.set_shared_build(node, self._deployment.current_build(node))
                return (
                    "No node was touched. A node that restarts reads the files as they are, so correct any mistake now."
                )
            progress("The change has failed; rolling back")
            self.nodes.sort(key=lambda node: node.handle != self._journal.replacing)
            files = ", ".join(file["path"] for file in self._journal.files)
            self.roll_back(dry_run=False)
        except CommandError as error:
            return f"Undoing the change has failed too: {error}"
        return "All nodes run their previous build again." + (files and f" The changes to {files} were undone too.")

    def roll_back(self, *, dry_run: bool) -> Outcome:
        """Return each node to the build, the definition and the settings that it had before the last change."""
        journal = self._journal
        if unknown := [node.handle for node in self.nodes if node.handle not in journal.previous]:
            raise CommandError(f"the state file has no earlier build of {', '.join(unknown)}; name one with --to")
        if journal.is_final:
            advice = "" if journal.is_finished else "; finish that change with --apply, because a node may be down"
            raise CommandError(
                f"the last change gave a store a new encryption key, which the earlier settings lack{advice}"
            )
        # The change may have made the cluster unhealthy. A node that must restart still waits until it is safe to stop.
        current = self.preflight(needs_health=False)
        targets = {node: journal.previous[node.handle] for node in self.nodes}
        for node in self.nodes:
            # A reload can be undone on a node whose image is gone.
            if current.get(node) != targets[node] or self._deployment.has_build(targets[node]):
                self.planner.check_build(node, targets[node])
        self._deployment.use_previous_definitions(journal.definitions)
        if dry_run and journal.files:
            self._files.restore(dry_run=True)
            progress("Dry run: the nodes can be checked only once those files are restored.")
            return Outcome(replaced={}, reloaded=[])
        self._files.restore(dry_run=dry_run)
        journal.restarts = []
        return self.execute(self.plan(current, targets, is_rollback=True), targets, dry_run=dry_run)

    def finalize(self, *, dry_run: bool) -> Outcome:
        """Allow the cluster to write its newest store format."""
        if not self._journal.is_finished:
            raise CommandError("finish or roll back the upgrade before finalizing")
        self.preflight()
        self._admin.find_access(self.nodes[0])
        progress("Would finalize the stored format" if dry_run else self._admin.run(self.nodes[0], "finalize"))
        return Outcome(replaced={}, reloaded=[])

    def preflight(self, *, needs_health: bool = True) -> dict[Node, str]:
        """Check health and return each node's build, skipping a node whose replacement was interrupted."""
        nodes, current = [node for node in self.nodes if node.handle != self._journal.replacing], {}
        # An unfinished change may itself be the cause: with one node down, an R2 stream makes the others unhealthy too.
        is_new_change = needs_health and self._journal.is_finished
        for node in nodes if is_new_change else ():
            try:
                wait(f"{node.handle} is not healthy", partial(self.monitors.find_health_problem, node), PREFLIGHT_S)
            except CommandError as error:
                raise CommandError(
                    f"{error}\nNothing was changed. If an interrupted run has stopped a node, name its state file with "
                    "--state, or start that node yourself and run again."
                ) from None
        for node in nodes:
            current[node] = self._deployment.current_build(node)
            self.planner.check_release(node, current[node])
            self.monitors.check_url(node, may_have_moved=not is_new_change)
        return current

    def plan(
        self,
        current: Mapping[Node, str],
        targets: Mapping[Node, str],
        *,
        is_rollback: bool = False,
    ) -> list[Step]:
        """Show and check the steps to the targets."""
        planner, restarts = self.planner, self._journal.restarts
        steps = [
            planner.compare(node, current.get(node), targets[node], must_restart=node.handle in restarts)
            for node in self.nodes
        ]
        # A wrong shell is named as such, before it makes the configuration look invalid.
        self._refuse_risks(steps, is_rollback=is_rollback)
        for step in steps:
            if step.build != current.get(step.node) and not is_rollback:
                planner.check_finalized(step.node)
            if step.is_restart:
                planner.check_build(step.node, step.build)
        steps = [planner.add_settings(step, current.get(step.node)) for step in steps]
        self._refuse_risks(steps, is_rollback=is_rollback)
        steps = [step for step in steps if step.reasons]
        for step in steps:
            _show(step)
            if step.is_restart:
                self.check_restart(step.node)
        return steps

    def _refuse_risks(self, steps: Sequence[Step], *, is_rollback: bool) -> None:
        refused: dict[str, str] = {}
        for step in () if is_rollback else steps:
            for risk in step.risks:
                if risk.name not in self._tolerances.changes:
                    refused.setdefault(risk.name, f"  {step.node.handle}: {risk.text}")
        if refused:
            for step in steps:
                _show(step)
            causes, flags = "\n".join(refused.values()), " ".join(f"--allow-change {name}" for name in refused)
            raise CommandError(f"refusing a change that may be an accident:\n{causes}\nIf you mean it, add {flags}")

    def check_restart(self, node: Node) -> None:
        """Check that the node could stop now, and say what its restart would pause."""
        if not self._journal.replacing:
            self._wait_until_safe(node, PREFLIGHT_S)
            try:
                self._admin.find_access(node)
            except NoAccessError:
                progress("  `natsfleet admin` cannot log in, so lame duck mode alone will move this node's leaders")
        for stream in self.monitors.fetch_verdict(node)["would_pause"]:
            progress(f"  R1 stream '{stream['account']} > {stream['stream']}' pauses during the restart")

    def execute(self, steps: Sequence[Step], targets: Mapping[Node, str], *, dry_run: bool) -> Outcome:
        """Take the steps of a plan."""
        replaced = {step.node.handle: step.build for step in steps if step.is_restart}
        outcome = Outcome(replaced=replaced, reloaded=[step.node.handle for step in steps if not step.is_restart])
        reloads = len(outcome["reloaded"])
        others = ", ".join(self.monitors.list_other_nodes(self.nodes))
        note = f" The cluster has other nodes, which this command leaves alone: {others}." * bool(others)
        if dry_run:
            reloaded = f", and {reloads} reloaded" if reloads else ""
            progress(f"Dry run: {counted(len(replaced), 'node')} would be replaced{reloaded}.{note}")
            return outcome
        self._journal.targets = {node.handle: build for node, build in targets.items()}
        self._deployment.publish_definitions()
        # A cluster that a change has split may recover only when all its nodes have reloaded.
        was_healthy = not self._find_health_problem()
        for number, step in enumerate(steps, 1):
            progress(f"[{number}/{len(steps)}] {step.node.handle}")
            try:
                if step.is_restart:
                    self._replace(step)
                else:
                    self._reload(step, awaits_health=was_healthy or number == len(steps))
            except CommandError as error:
                is_shared = self._deployment.has_shared_build
                if is_shared and isinstance(error, BuildError):
                    raise
                advice = " Do that before `docker compose up`, which replaces several nodes at once." * is_shared
                raise CommandError(
                    f"{error}\nNo further node was touched. Run again to resume, or use --rollback.{advice}"
                ) from None
        for node in self.nodes:
            self._deployment.set_shared_build(node, targets[node])
        if replaced or (not steps and not self._journal.is_finished):
            self._rebalance()
        self._journal.is_finished = True
        self._journal.save()
        progress(f"Done: replaced {counted(len(replaced), 'node')}{f', and reloaded {reloads}' * bool(reloads)}.{note}")
        return outcome

    def _rebalance(self) -> None:
        try:
            for node in self.nodes:
                progress(f"Rebalancing {node.handle}: {self._admin.run(node, 'balance')}")
        except NoAccessError as error:
            progress(f"The leaders stay where they are, because `natsfleet admin` cannot log in: {error}")

    def _reload(self, step: Step, *, awaits_health: bool) -> None:
        self._journal.is_finished = False
        self._journal.save()
        try:
            progress(f"  {self._deployment.admin(step.node, ['reload'])}")
            if awaits_health:
                wait("the cluster is not healthy after the reload", self._find_health_problem, self._timeout_s)
        except CommandError as error:
            raise BuildError(str(error)) from None

    def _replace(self, step: Step) -> None:
        journal, node = self._journal, step.node
        if journal.replacing != node.handle or not self.monitors.find_health_problem(node):
            self._wait_until_safe(node, self._timeout_s)
            try:
                progress(f"  safe to stop; {self._admin.run(node, 'drain')}")
            except NoAccessError:
                progress("  safe to stop")
        self._wait_until_safe(node, self._timeout_s)
        journal.replacing, journal.is_finished = node.handle, False
        journal.save()
        progress("  lame duck mode")
        self._deployment.stop(node)
        self._admin.on_replaced(node)
        if has_wrong_url := probe(node.monitor_url + LIVENESS_PAGE).status == 200:
            self.monitors.avoid_url(node)
        progress("  starting")
        self._start(node, step.build)

        def problem() -> str:
            if report := self._deployment.exit_report(node):
                raise BuildError(f"{node.handle} did not start: {report}")
            return self.monitors.find_health_problem(node) or self._find_health_problem()

        wait("the cluster has not caught up", problem, self._timeout_s)
        journal.replacing, journal.is_final = "", journal.is_final or step.is_final
        journal.restarts = [handle for handle in journal.restarts if handle != node.handle]
        journal.save()
        self._deployment.release(node)
        progress("  caught up")
        if has_wrong_url:
            raise CommandError(
                f"{node.monitor_url} responded while {node.handle} was stopped, so it is another node's URL; "
                f"{node.handle} runs again"
            )

    def describe_stopped_node(self) -> str:
        """Return a sentence about the node that a failed run has stopped, if it is still down."""
        for node in self.nodes:
            if node.handle == self._journal.replacing and not self.monitors.is_answering(node):
                return f"{node.handle} is down. The command starts it when you resume or roll back."
        return ""

    def _find_health_problem(self) -> str:
        return next(filter(None, map(self.monitors.find_health_problem, self.nodes)), "")

    def _start(self, node: Node, build: str) -> None:
        try:
            self._deployment.start(node, build)
        except CommandError as error:
            raise BuildError(str(error)) from None
        finally:
            if not self._journal.secret:  # the replacement of a secret leaves the earlier builds alone
                self._deployment.set_shared_build(node, self._journal.previous.get(node.handle, build))

    def _wait_until_safe(self, node: Node, timeout_s: float) -> None:
        def find_blocker() -> str:
            verdict = self.monitors.fetch_verdict(node)
            is_down_already = node.handle == self._journal.replacing and verdict["error"]
            return "" if is_down_already else check_can_stop(verdict, self._tolerances)

        wait(f"{node.handle} is not safe to stop", find_blocker, timeout_s)


def _show(step: Step) -> None:
    for reason in step.reasons:
        progress(f"{step.node.handle}: {reason}")
    if step.is_final:
        progress("  its store gets a new encryption key, so there is no rollback once it has restarted")
