"""What a rolling upgrade needs from compose, systemd or plain processes."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from services.tools.command import CommandError

COMMAND_TIMEOUT_S: Final = 600.0


class Node(NamedTuple):
    """`handle` is what the deployment knows it by: a service, a unit or a pid file."""

    handle: str
    monitor_url: str


class Deployment(Protocol):
    """A build is an image ID, a virtual environment or an executable. Every method may raise CommandError."""

    def resolve(self, node: Node, build: str) -> str:
        """A name of the build that does not change, unlike a tag or a link."""

    def current_build(self, node: Node) -> str:
        """The build that the node runs. Also checks that the node can be replaced."""

    def version(self, node: Node, build: str) -> str:
        """The output of that build's `natsfleet version --json`."""

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Runs `natsfleet admin` beside the node."""

    def stop(self, node: Node) -> None:
        """Starts lame duck mode and waits for the exit. Does nothing to a stopped node."""

    def start(self, node: Node, build: str) -> None:
        """Starts a stopped node."""

    def exit_report(self, node: Node) -> str:
        """Empty while the node runs; otherwise where its log is."""


def run(*command: str, environment: Mapping[str, str] | None = None, stdin: str = "") -> str:
    """The command's output. Raises CommandError with its last messages if it fails."""
    try:
        done = subprocess.run(
            command,
            env=environment,
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=COMMAND_TIMEOUT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"cannot run `{shlex.join(command)}`: {error}") from None
    if done.returncode:
        raise CommandError(f"`{shlex.join(command)}` failed with code {done.returncode}: {done.stderr.strip()[-1000:]}")
    return done.stdout.strip()
