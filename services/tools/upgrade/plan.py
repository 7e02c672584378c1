"""Finds out what each node needs in order to run a build with its current settings, and checks that. It changes nothing."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Literal, NamedTuple, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.config.errors import explain_missing_variable
from natsfleet.shared.telemetry.release import STORE_FORMAT_MIN
from natsfleet.shared.wire.stored_formats import UPGRADE_PATHS
from natsfleet.tools.upgrade.checks import BuildInfo, Tolerances, check_build_compatible
from natsfleet.tools.upgrade.deployment import Deployment, Node
from natsfleet.tools.upgrade.monitors import Monitors
from natsfleet.tools.upgrade.risks import Risk, Summary, changes_store_key, compare_storage_limits, compare_summaries
from natsfleet.tools.upgrade.shared_credential import SharedCredential


class BuildError(CommandError):
    """A node cannot run with the new build, definition or settings."""


class ChangedFile(TypedDict):
    """A configuration file that differs from the one in use. `content` is the latter in base64, or None if there is none."""

    path: str
    content: str | None
    mode: int


class ConfigChanges(TypedDict):
    """The output of `natsfleet admin changes --json --contents`."""

    result: str
    action: Literal["none", "reload", "restart", "invalid"]
    reason: str
    paths: list[str]
    files: list[ChangedFile]
    running: Summary
    wanted: Summary | None
    in_use: list[str]


class Step(NamedTuple):
    """What happens to one node, and why. `is_final` means that the node's store will rule out a rollback."""

    node: Node
    build: str
    is_restart: bool
    reasons: list[str]
    risks: list[Risk]
    files: list[ChangedFile]
    is_final: bool = False


class Planner:
    """Plans the steps of one rollout."""

    def __init__(
        self, deployment: Deployment, monitors: Monitors, nodes: Sequence[Node], tolerances: Tolerances
    ) -> None:
        self._deployment = deployment
        self._monitors = monitors
        self._nodes = nodes
        self._tolerances = tolerances
        self._shared_credential = SharedCredential(monitors, nodes)
        self._builds: dict[str, BuildInfo] = {}

    def fetch_changes(self, node: Node) -> ConfigChanges:
        """Return how a running node's configuration differs from its files."""
        changes: ConfigChanges = json.loads(self._deployment.admin(node, ["changes", "--json", "--contents"]))
        return changes

    def check_release(self, node: Node, build: str) -> None:
        """Raise BuildError if the build is older than the previous release."""
        described = self._describe(node, build)
        if described["store_format_max"] < STORE_FORMAT_MIN:
            raise BuildError(f"{build} is release {described['version']}, which is too old. {UPGRADE_PATHS}")

    def check_build(self, node: Node, build: str) -> None:
        """Raise BuildError unless the build can join the running nodes."""
        self.check_build_exists(build)
        self.check_release(node, build)
        for other in self._nodes:
            if reason := check_build_compatible(self._describe(node, build), self._monitors.fetch_verdict(other)):
                raise BuildError(f"refusing {build}: {reason}")

    def check_finalized(self, node: Node) -> None:
        """Raise BuildError if a new build would have to convert the node's store, which rules out a rollback."""
        store_format = self._monitors.fetch_verdict(node)["store_format"]
        if 0 < store_format < STORE_FORMAT_MIN and self._monitors.is_unfinalized(node):
            raise BuildError(f"{node.handle} still writes stored format {store_format}. {UPGRADE_PATHS}")

    def compare(self, node: Node, current: str | None, build: str, *, must_restart: bool) -> Step:
        """Return the step for a node's build and definition. `current` is None if its replacement was interrupted."""
        definition = self._deployment.compare_definition(node)
        reasons = list(definition.lines)
        if current != build:
            reasons.insert(
                0, f"{current or 'interrupted'} -> {build} (version {self._describe(node, build)['version']})"
            )
        reasons += ["restart"] * (must_restart and not reasons)
        risks = list(definition.risks)
        if current is not None and current != build and not self._deployment.has_build(current):
            risks.append(Risk("rollback", f"the running build {current} no longer exists, so there is no rollback"))
        return Step(node, build, is_restart=bool(reasons), reasons=reasons, risks=risks, files=[])

    def check_build_exists(self, build: str) -> None:
        """Raise BuildError if no node can be started with this build, although some may still run it."""
        if not self._deployment.has_build(build):
            raise BuildError(
                f"the build {build} no longer exists, so no node can start with it; name another with --to"
            )

    def add_settings(self, step: Step, current: str | None) -> Step:
        """Complete a step with the changes of the node's configuration. Raise BuildError if the node rejects it."""
        node = step.node
        if current is None:
            self._check_config(step)
            return step
        changes = self.fetch_changes(node)
        running, reasons, risks = changes["running"], list(step.reasons), list(step.risks)
        if step.is_restart:
            # The running node cannot judge files that depend on the new build, variables or mounts.
            reasons += [f"changed: {', '.join(changes['paths'])}"] * bool(changes["paths"])
            wanted = self._check_config(step)
        elif changes["action"] == "invalid":
            raise BuildError(f"{node.handle} rejects its configuration: {changes['reason']}")
        else:
            reasons += [changes["result"]] * (changes["action"] != "none")
            wanted = changes["wanted"]
        is_restart = step.is_restart or changes["action"] == "restart"
        if is_restart:
            self.check_build_exists(step.build)
        risks += compare_summaries(running, wanted or running, needs_restart=is_restart)
        risks += compare_storage_limits(
            running, wanted or running, self._monitors.fetch_varz(node).get("jetstream", {}).get("stats", {})
        )
        risks += self._shared_credential.find_risks(changes["in_use"], wanted)
        is_final = changes_store_key(running, wanted or running)
        return Step(node, step.build, is_restart, reasons, risks, changes["files"], is_final)

    def _check_config(self, step: Step) -> Summary | None:
        if self._tolerances.unchecked_config:
            return None
        try:
            output = self._deployment.check_config(step.node, step.build, "--summary")
        except CommandError as error:
            text = f"{step.build} did not start, or rejects the configuration of {step.node.handle}: {error}"
            is_running = self._deployment.checks_in_running_environment
            raise BuildError(explain_missing_variable(text) if is_running else text) from None
        return json.loads(output.splitlines()[-1]) if output else None

    def _describe(self, node: Node, build: str) -> BuildInfo:
        key = f"{self._deployment.host(node)} {build}"
        if key not in self._builds:
            try:
                self._builds[key] = json.loads(self._deployment.version(node, build))
            except CommandError as error:
                raise BuildError(str(error)) from None
            except ValueError:
                raise BuildError(f"{build} has no `version --json`, so it cannot be rolled out node by node") from None
        return self._builds[key]
