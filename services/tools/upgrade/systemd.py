"""Nodes that run as systemd units, here or over SSH."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence

from services.tools.command import CommandError
from services.tools.upgrade.deployment import Node, run


class Systemd:
    """A `Deployment`. A handle is `[SSH_HOST:]UNIT`; the unit runs the virtual environment that `link` points to."""

    def __init__(self, link: str, *, sudo: bool) -> None:
        self._link_pattern = link.rstrip("/")
        self._sudo = ["sudo", "--non-interactive"] if sudo else []

    def check_links(self, nodes: Sequence[Node]) -> None:
        """Roles load modules on demand, so a link must not change under a running node."""
        if len({f"{node.handle.rpartition(':')[0]}:{self._link(node)}" for node in nodes}) < len(nodes):
            raise CommandError("units on one host need a link each; put {unit} into --link")

    def resolve(self, node: Node, build: str) -> str:
        """The real path on the node's host."""
        return self._run(node, "realpath", "--canonicalize-existing", "--", build)

    def current_build(self, node: Node) -> str:
        """Where the link points."""
        link = self._link(node)
        if f"{link}/" not in self._show(node, "ExecStart"):
            raise CommandError(f"{node.handle} does not run a program under {link}; check the unit's name and --link")
        try:
            self._run(node, "test", "-L", link)
        except CommandError:
            raise CommandError(f"{link} must be a symbolic link to the build of {node.handle}") from None
        return self.resolve(node, link)

    def version(self, node: Node, build: str) -> str:
        """Runs the build on the node's host."""
        return self._run(node, f"{build}/bin/natsfleet", "version", "--json")

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Passes on this shell's NATS variables. The files that they name are on the node's host."""
        names = (f"NATS_{name}" for name in ("URL", "CREDS", "NKEY", "CA", "CERT", "KEY"))
        # On standard input, since NATS_URL may hold a password and arguments are public.
        script = "".join(f"export {name}={shlex.quote(os.environ[name])}\n" for name in names if name in os.environ)
        return self._run(
            node, "sh", stdin=script + shlex.join([f"{self._link(node)}/bin/natsfleet", "admin", *arguments])
        )

    def stop(self, node: Node) -> None:
        """The unit's KillSignal starts lame duck mode."""
        self._run(node, "systemctl", "stop", _unit(node))

    def start(self, node: Node, build: str) -> None:
        """Also lifts the start limit that a failing build may have hit."""
        self._run(node, "ln", "--symbolic", "--force", "--no-target-directory", build, self._link(node))
        if self._show(node, "ActiveState") == "failed":
            self._run(node, "systemctl", "reset-failed", _unit(node))
        self._run(node, "systemctl", "start", _unit(node))

    def exit_report(self, node: Node) -> str:
        """A unit that waits for its restart has exited too."""
        return "" if self._show(node, "ActiveState") == "active" else f"see `journalctl --unit {_unit(node)}`"

    def _link(self, node: Node) -> str:
        return self._link_pattern.replace("{unit}", _unit(node))

    def _show(self, node: Node, name: str) -> str:
        return self._run(node, "systemctl", "show", "--value", f"--property={name}", _unit(node))

    def _run(self, node: Node, *command: str, stdin: str = "") -> str:
        host, words = node.handle.rpartition(":")[0], [*self._sudo, *command]
        return run(*(["ssh", "-o", "BatchMode=yes", "--", host, shlex.join(words)] if host else words), stdin=stdin)


def _unit(node: Node) -> str:
    return node.handle.rpartition(":")[2]
