"""Replaces a secret of `natsfleet init` while the cluster serves.

All nodes first accept the new value, and only then use it. They accept the old one until the operator retires it.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from pathlib import PurePath
from typing import Final, NamedTuple, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.command import progress
from natsfleet.tools.upgrade.deployment import Deployment, Node
from natsfleet.tools.upgrade.journal import Journal
from natsfleet.tools.upgrade.rollout import Outcome, Rollout

SECRETS: Final = ("route", "system")
_ENTROPY_BYTES: Final = 32
_NEXT_TASK: Final = {
    "route": "",
    "system": "Give secrets/system.nk to your own tools. ",
}


class _State(TypedDict):
    """The output of `natsfleet secret --json`."""

    state: str


class _Directory(NamedTuple):
    """A directory of `natsfleet init`, and one of the nodes that use it."""

    node: Node
    path: str


class SecretChange:
    """The commands for one secret. Each can be run again after an interruption."""

    def __init__(self, name: str, rollout: Rollout, deployment: Deployment, journal: Journal) -> None:
        self._name = name
        self._rollout = rollout
        self._deployment = deployment
        self._journal = journal
        self._outcome = Outcome(replaced={}, reloaded=[])

    def replace(self, *, dry_run: bool) -> Outcome:
        """Make the cluster use a new value."""
        journal = self._journal
        if journal.secret != self._name or journal.secret_step not in ("stage", "switch"):
            self._begin()
            if any(state["state"] == "switched" for state in self._run("show")):
                raise CommandError(f"the previous {self._name} secret is still accepted; use --retire-secret first")
            self._check_restarts()
            if not dry_run:
                self._enter("stage")
        if dry_run:
            progress(f"Dry run: the {self._name} secret would be replaced.")
            return self._outcome
        if journal.secret_step == "stage":
            progress("Making all nodes accept the new value")
            self._run("stage", entropy=secrets.token_hex(_ENTROPY_BYTES))
            self._apply()
            self._enter("switch", restarts=self._name == "route")
        progress("Making all nodes use the new value")
        return self._finish("switch", still_accepted="old")

    def roll_back(self, *, dry_run: bool) -> Outcome:
        """Make the cluster use the old value again."""
        journal = self._journal
        if journal.secret_step in ("retire", "retired"):
            raise CommandError(f"the last change retired a {self._name} secret, which cannot be undone")
        if dry_run:
            progress(f"Dry run: the previous {self._name} secret would be used again.")
            return self._outcome
        if journal.secret_step != "undo":
            was_used = any(state["state"] == "switched" for state in self._run("show"))
            self._enter("undo", restarts=was_used and self._name == "route")
        return self._finish("undo", still_accepted="new")

    def retire(self, *, dry_run: bool) -> Outcome:
        """Make the cluster accept only the value in use."""
        journal = self._journal
        if (journal.secret, journal.secret_step) != (self._name, "retire"):
            self._begin()
            if all(state["state"] == "single" for state in self._run("show")):
                progress(f"Only one {self._name} secret is accepted, so there is nothing to retire.")
                return self._outcome
        if dry_run:
            progress(f"Dry run: the other {self._name} secret would be retired.")
            return self._outcome
        self._enter("retire")
        self._run("retire")
        self._apply()
        self._enter("retired")
        return self._outcome

    def _begin(self) -> None:
        """Check that no other change would go along, and find the nodes' secrets."""
        journal, rollout = self._journal, self._rollout
        if not journal.is_finished or journal.secret_step not in ("", "done", "retired"):
            raise CommandError("the last change is unfinished; resume it or roll it back first")
        current = rollout.preflight()
        if rollout.plan(current, current):
            raise CommandError("those changes are waiting; roll them out with --apply first")
        journal.secret_directories = {node.handle: self._find_directory(node) for node in current}
        journal.targets = {node.handle: build for node, build in current.items()}

    def _find_directory(self, node: Node) -> str:
        changes = self._rollout.planner.fetch_changes(node)
        for path in map(PurePath, changes["in_use"]):
            if path.match("secrets/routes.conf"):
                return str(path.parents[1])
        raise CommandError(
            f"{node.handle} does not use the secrets of `natsfleet init`; for your own, see docs/howto/replace-secrets.md"
        )

    def _check_restarts(self) -> None:
        for node in self._rollout.nodes if self._name == "route" else ():
            progress(f"{node.handle}: restart, so that its routes log in with the new password")
            self._rollout.check_restart(node)

    def _enter(self, step: str, *, restarts: bool = False) -> None:
        journal = self._journal
        journal.secret, journal.secret_step = self._name, step
        journal.restarts = [node.handle for node in self._rollout.nodes if restarts]
        journal.save()

    def _finish(self, step: str, *, still_accepted: str) -> Outcome:
        self._run(step)
        self._apply()
        self._enter("done")
        advice = f"{_NEXT_TASK[self._name]}Then end that with" if _NEXT_TASK[self._name] else "End that with"
        progress(f"The {still_accepted} value is still accepted. {advice} --retire-secret {self._name}")
        return self._outcome

    def _apply(self) -> None:
        rollout = self._rollout
        current = rollout.preflight()
        targets = rollout.running_builds(current)
        outcome = rollout.execute(rollout.plan(current, targets), targets, dry_run=False)
        self._outcome["replaced"] |= outcome["replaced"]
        self._outcome["reloaded"] = sorted({*self._outcome["reloaded"], *outcome["reloaded"]})

    def _run(self, step: str, *, entropy: str = "") -> list[_State]:
        """Take a step in each directory. Several directories get the same new value."""
        paths: Mapping[str, str] = self._journal.secret_directories
        directories = {
            (self._deployment.host(node), paths[node.handle]): _Directory(node, paths[node.handle])
            for node in self._rollout.nodes
        }
        shared = entropy if len(directories) > 1 else ""
        arguments = [step, self._name, "--json", *["--stdin"] * bool(shared), "--"]
        return [
            json.loads(
                self._deployment.secret(node, self._journal.targets[node.handle], [*arguments, path], stdin=shared)
            )
            for node, path in directories.values()
        ]
