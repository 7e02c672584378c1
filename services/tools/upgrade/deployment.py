"""The interface between a rolling upgrade and compose, systemd or plain processes."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from services.shared.client.errors import CommandError

COMMAND_TIMEOUT_S: Final = 600.0


class Node(NamedTuple):
    """A node to upgrade. `handle` is its compose service, systemd unit or pid file."""

    handle: str
    monitor_url: str


class Deployment(Protocol):
    """Controls nodes. A build is an image ID, a virtual environment or an executable.

    Any method may raise CommandError.
    """

    has_shared_build: bool
    """Whether one name, such as an image tag, selects the build of all nodes.

    An ordinary command then replaces at once all nodes that run another build, so a failed upgrade must be rolled back.
    """

    def resolve(self, node: Node, build: str) -> str:
        """Resolve a tag or symlink to an immutable build identifier."""

    def current_build(self, node: Node) -> str:
        """Return the node's running build, and check that the node can be replaced."""

    def check_url(self, node: Node) -> None:
        """Check that the monitoring URL of a running node is its own. Call `current_build` first."""

    def version(self, node: Node, build: str) -> str:
        """Return the output of the build's `natsfleet version --json`."""

    def check_config(self, node: Node, build: str) -> None:
        """Let the build check the node's configuration with `-t`, in the node's environment. This starts no server."""

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` on the node's host."""

    def stop(self, node: Node) -> None:
        """Start lame duck mode and wait for the node to exit. Do nothing if it is already stopped."""

    def start(self, node: Node, build: str) -> None:
        """Start a stopped node with this build."""

    def set_shared_build(self, node: Node, build: str) -> None:
        """Point the name that all nodes share at this build. Do nothing without `has_shared_build`."""

    def release(self, node: Node) -> None:
        """Drop what was kept in order to start the node again, now that it has caught up."""

    def exit_report(self, node: Node) -> str:
        """Return an empty string while the node is running, otherwise a pointer to its log."""


def names_config(arguments: Sequence[str]) -> bool:
    """Return whether a server's arguments name a configuration file, without which `-t` has nothing to check."""
    return any(word.startswith("-") and word.lstrip("-").partition("=")[0] in ("c", "config") for word in arguments)


def run(
    *command: str, environment: Mapping[str, str] | None = None, stdin: str = "", directory: str | None = None
) -> str:
    """Run a command and return its stdout. On failure, raise CommandError with the end of its stderr."""
    try:
        result = subprocess.run(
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
    if result.returncode:
        raise CommandError(
            f"`{shlex.join(command)}` failed with code {result.returncode}: {result.stderr.strip()[-1000:]}"
        )
    return result.stdout.strip()
