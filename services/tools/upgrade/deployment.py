"""The interface between a rolling upgrade and compose, systemd or plain processes."""

from __future__ import annotations

import shlex
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias, TypedDict

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.probe import Response
from natsfleet.tools.upgrade.journal import KeptDefinitions
from natsfleet.tools.upgrade.risks import Risk, StorageUse

COMMAND_TIMEOUT_S: Final = 600.0
LOCAL_NODE_VARIABLE: Final = "NATSFLEET_LOCAL_NODE"
"""Makes `natsfleet admin` use a node's maintenance socket."""

Completed: TypeAlias = subprocess.CompletedProcess[str]


class _JetStream(TypedDict, total=False):
    stats: StorageUse


class Varz(TypedDict, total=False):
    """The fields of `/varz` that identify a server and its monitoring port, and those that a change is checked against."""

    server_id: str
    server_name: str
    http_port: int
    https_port: int
    http_base_path: str
    http_req_stats: dict[str, int]
    jetstream: _JetStream


class Node(NamedTuple):
    """A node to upgrade. `handle` is its compose service, systemd unit or pid file."""

    handle: str
    monitor_url: str


class DefinitionChanges(NamedTuple):
    """How a node's definition differs from the one that it was started with. `lines` hold no secrets."""

    lines: Sequence[str] = ()
    risks: Sequence[Risk] = ()


class Deployment(ABC):
    """Controls nodes. A build is an image ID, a virtual environment or an executable.

    A definition is how the build is started: its variables, mounts and limits. Only compose can compare and restore that.
    Any method may raise CommandError.
    """

    has_shared_build: bool
    """Whether one name, such as an image tag, selects the build of all nodes.

    An ordinary command then replaces at once all nodes that run another build, so a failed upgrade must be rolled back.
    """

    checks_in_running_environment = True
    """Whether `check_config` uses the variables of the running node, and not those of its next start."""

    @abstractmethod
    def resolve(self, node: Node, build: str) -> str:
        """Resolve a tag or symlink to an immutable build identifier."""

    @abstractmethod
    def current_build(self, node: Node) -> str:
        """Return the node's running build, and check that the node can be replaced."""

    @abstractmethod
    def check_url(self, node: Node, varz: Varz) -> None:
        """Check that `varz`, which came from a running node's monitoring URL, is its own. Call `current_build` first."""

    @abstractmethod
    def health(self, node: Node, argument: str) -> Completed:
        """Run `natsfleet health` beside the node, as its user."""

    def read_page(self, node: Node, path: str) -> Response:
        """Read a JSON page, or the metrics, of the node's monitoring port beside the node, where that needs no login."""
        try:
            result = self.health(node, f"--page={path}")
        except CommandError as error:
            return Response(0, str(error))
        if result.stdout.startswith(("{", "# HELP")):
            return Response(503 if result.returncode else 200, result.stdout)
        return Response(0, (result.stdout + result.stderr).strip()[-300:] or f"exit code {result.returncode}")

    def has_build(self, build: str) -> bool:
        """Return False if the build is known to be gone, although nodes may still run it."""
        return True

    @abstractmethod
    def version(self, node: Node, build: str) -> str:
        """Return the output of the build's `natsfleet version --json`."""

    @abstractmethod
    def check_config(self, node: Node, build: str, flag: str) -> str:
        """Let the build check the node's configuration with this flag, and return its output."""

    @abstractmethod
    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` beside the node."""

    @abstractmethod
    def secret(self, node: Node, build: str, arguments: Sequence[str], *, stdin: str) -> str:
        """Run the build's `natsfleet secret` where it may write the node's secrets."""

    def host(self, node: Node) -> str:
        """Return the name of the node's host, which is empty for this one."""
        return ""

    def host_path(self, node: Node, path: str) -> str:
        """Return where the host has a file that the node sees at `path`, or nothing if it is out of reach."""
        return path

    def run_python(self, node: Node, source: str) -> None:
        """Run a program on the node's host."""
        run(sys.executable, "-I", "-", stdin=source)

    def compare_definition(self, node: Node) -> DefinitionChanges:
        """Compare the node's running definition with the one that `start` would use."""
        return DefinitionChanges()

    def keep_definitions(self, *, outdated: KeptDefinitions | None) -> KeptDefinitions | None:
        """Keep the running definitions for a rollback, if there is any need, in place of the `outdated` ones."""
        return None

    def use_previous_definitions(self, kept: KeptDefinitions | None) -> None:
        """Aim at the definitions before the last change, which are the running ones unless any are `kept`."""
        return

    def publish_definitions(self) -> None:
        """Make the definitions that are aimed at those of `start`, and of the operator's own commands."""
        return

    @abstractmethod
    def stop(self, node: Node) -> None:
        """Start lame duck mode and wait for the node to exit. Do nothing if it is already stopped."""

    @abstractmethod
    def start(self, node: Node, build: str) -> None:
        """Start a stopped node with this build."""

    def set_shared_build(self, node: Node, build: str) -> None:
        """Point the name that all nodes share at this build. Do nothing without `has_shared_build`."""
        return

    def release(self, node: Node) -> None:
        """Drop what was kept in order to start the node again, now that it has caught up."""
        return

    @abstractmethod
    def exit_report(self, node: Node) -> str:
        """Return an empty string while the node is running, otherwise a pointer to its log."""


def names_config(arguments: Sequence[str]) -> bool:
    """Return whether a server's arguments name a configuration file, without which `-t` has nothing to check."""
    return any(word.startswith("-") and word.lstrip("-").partition("=")[0] in ("c", "config") for word in arguments)


def run(
    *command: str, environment: Mapping[str, str] | None = None, stdin: str = "", directory: str | None = None
) -> str:
    """Run a command and return its stdout. On failure, raise CommandError with the end of its stderr."""
    result = try_run(*command, environment=environment, stdin=stdin, directory=directory)
    if result.returncode:
        raise CommandError(
            f"`{shlex.join(command)}` failed with code {result.returncode}: {result.stderr.strip()[-1000:]}"
        )
    return result.stdout.strip()


def try_run(
    *command: str, environment: Mapping[str, str] | None = None, stdin: str = "", directory: str | None = None
) -> Completed:
    """Run a command. Raise CommandError only if it does not start or does not end."""
    try:
        return subprocess.run(
            command,
            env=environment,
            cwd=directory,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=COMMAND_TIMEOUT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"cannot run `{shlex.join(command)}`: {error}") from None
