"""Nodes that run as systemd units, locally or over SSH."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from typing import Final

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.telemetry.release import PRODUCT, SERVER_PROGRAM
from natsfleet.tools.upgrade.deployment import (
    LOCAL_NODE_VARIABLE,
    Completed,
    Deployment,
    Node,
    Varz,
    names_config,
    run,
    try_run,
)
from natsfleet.tools.upgrade.identity import check_owner, parse_listening_ports

_RUN_AS_PROCESS: Final = """
import os, sys
proc, command = f"/proc/{sys.argv[1]}", sys.argv[2:]
with open(f"{proc}/environ", "rb") as file:
    environment = dict(item.split(b"=", 1) for item in file.read().split(b"\\0") if b"=" in item)
with open(f"{proc}/status") as file:
    ids = {line.split(":")[0]: line.split()[1:] for line in file}
directory = os.readlink(f"{proc}/cwd")
if os.geteuid() == 0:
    os.chroot(f"{proc}/root")
    os.setgroups([int(group) for group in ids["Groups"]])
    os.setgid(int(ids["Gid"][0]))
    os.setuid(int(ids["Uid"][0]))
os.chdir(directory)
os.execve(command[0], command, environment)
"""
"""Runs a command like a given process. It runs on the node's host, so the environment's secrets stay there."""


class Systemd(Deployment):
    """A `Deployment` with handles of the form `[SSH_HOST:]UNIT`.

    A unit runs the virtual environment that `link` points to.
    """

    has_shared_build = False

    def __init__(self, link: str, *, sudo: bool) -> None:
        self._link_pattern = link.rstrip("/")
        self._sudo = ["sudo", "--non-interactive"] if sudo else []

    def check_links(self, nodes: Sequence[Node]) -> None:
        """Reject links shared by several units.

        Roles import modules lazily, so a link must not change under a running node.
        """
        if len({f"{self.host(node)}:{self._link(node)}" for node in nodes}) < len(nodes):
            raise CommandError("units on the same host need separate links; include {unit} in --link")

    def resolve(self, node: Node, build: str) -> str:
        """Return the build's real path on the node's host."""
        return self._run(node, "realpath", "--canonicalize-existing", "--", build)

    def current_build(self, node: Node) -> str:
        """Return the target of the unit's link."""
        link = self._link(node)
        if f"{link}/" not in self._show(node, "ExecStart"):
            raise CommandError(f"{node.handle} does not run a program under {link}; check the unit's name and --link")
        try:
            self._run(node, "test", "-L", link)
        except CommandError:
            raise CommandError(f"{link} must be a symbolic link to the build of {node.handle}") from None
        return self.resolve(node, link)

    def check_url(self, node: Node, varz: Varz) -> None:
        """Compare the server behind the URL with the unit's main process."""
        proc = f"/proc/{self._show(node, 'MainPID')}"
        tables = self._run(node, "find", f"{proc}/net/", "-maxdepth", "1", "-name", "tcp*", "-exec", "cat", "{}", "+")
        descriptors = self._run(node, "find", f"{proc}/fd", "-ignore_readdir_race", "-printf", "%l\\n").splitlines()
        ports = parse_listening_ports(tables, descriptors)
        check_owner(node, varz, ports, lambda: self.read_page(node, "/varz").text)

    def health(self, node: Node, argument: str) -> Completed:
        """Run the command like the unit's main process."""
        if (pid := self._show(node, "MainPID")) == "0":
            raise CommandError(f"{node.handle} is not running")
        link = self._link(node)
        command = ("/usr/bin/env", f"{LOCAL_NODE_VARIABLE}={pid}", f"{link}/bin/natsfleet", "health", argument)
        return try_run(*self._on_host(node, f"{link}/bin/python", "-I", "-", pid, *command), stdin=_RUN_AS_PROCESS)

    def version(self, node: Node, build: str) -> str:
        """Query the build's version on the node's host."""
        return self._run(node, f"{build}/bin/natsfleet", "version", "--json")

    def check_config(self, node: Node, build: str, flag: str) -> str:
        """Run the build with the flag and the arguments, environment, directory and user of the unit's main process."""
        if (pid := self._show(node, "MainPID")) == "0":
            return ""  # an interrupted run has stopped it, after this check
        argv = self._run(node, "cat", f"/proc/{pid}/cmdline").rstrip("\0").split("\0")
        programs = [index for index, word in enumerate(argv) if os.path.basename(word) in (PRODUCT, SERVER_PROGRAM)]
        if not programs:
            raise CommandError(f"the main process of {node.handle} is not {PRODUCT}")
        arguments = ["server"] * argv[programs[0]].endswith(SERVER_PROGRAM) + argv[programs[0] + 1 :]
        if not names_config(arguments):
            return ""
        command = (f"{build}/bin/natsfleet", *arguments, flag)
        return self._run(node, f"{build}/bin/python", "-I", "-", pid, *command, stdin=_RUN_AS_PROCESS)

    def admin(self, node: Node, arguments: Sequence[str]) -> str:
        """Run `natsfleet admin` on the node's host."""
        variable = f"{LOCAL_NODE_VARIABLE}={self._show(node, 'MainPID')}"
        return self._run(node, "env", variable, f"{self._link(node)}/bin/natsfleet", "admin", *arguments)

    def secret(self, node: Node, build: str, arguments: Sequence[str], *, stdin: str) -> str:
        """Run `natsfleet secret` on the node's host."""
        return self._run(node, f"{build}/bin/natsfleet", "secret", *arguments, stdin=stdin)

    def host(self, node: Node) -> str:
        """Return the SSH host."""
        return node.handle.rpartition(":")[0]

    def run_python(self, node: Node, source: str) -> None:
        """Use the interpreter of the node's build."""
        self._run(node, f"{self._link(node)}/bin/python", "-I", "-", stdin=source)

    def stop(self, node: Node) -> None:
        """Stop the unit. Its KillSignal starts lame duck mode."""
        self._run(node, "systemctl", "stop", _unit(node))

    def start(self, node: Node, build: str) -> None:
        """Repoint the link and start the unit, clearing any start limit that a failed build has hit."""
        self._run(node, "ln", "--symbolic", "--force", "--no-target-directory", build, self._link(node))
        if self._show(node, "ActiveState") == "failed":
            self._run(node, "systemctl", "reset-failed", _unit(node))
        self._run(node, "systemctl", "start", _unit(node))

    def exit_report(self, node: Node) -> str:
        """Report an inactive unit, including one that is waiting to restart."""
        return "" if self._show(node, "ActiveState") == "active" else f"see `journalctl --unit {_unit(node)}`"

    def _link(self, node: Node) -> str:
        return self._link_pattern.replace("{unit}", _unit(node))

    def _show(self, node: Node, name: str) -> str:
        return self._run(node, "systemctl", "show", "--value", f"--property={name}", _unit(node))

    def _run(self, node: Node, *command: str, stdin: str = "") -> str:
        return run(*self._on_host(node, *command), stdin=stdin)

    def _on_host(self, node: Node, *command: str) -> list[str]:
        host, argv = self.host(node), [*self._sudo, *command]
        return ["ssh", "-o", "BatchMode=yes", "--", host, shlex.join(argv)] if host else argv


def _unit(node: Node) -> str:
    return node.handle.rpartition(":")[2]
