"""`natsfleet admin changes` and `reload`: the configuration of the node on this host."""

from __future__ import annotations

from typing import get_args

from services.shared.client.errors import CommandError
from services.shared.client.local import ask_supervisor
from services.shared.config.changes import Action, ConfigChanges
from services.shared.process.local_nodes import LocalNode
from services.shared.process.maintenance import ReloadResponse


def fetch_changes(node: LocalNode) -> ConfigChanges:
    """Return how the files differ from the configuration in use. Of separate roles, the one furthest behind counts."""
    keys = [node.router, *(key for key in node.supervisors if key != node.router)]
    answers = [ask_supervisor(key, "changes", ConfigChanges) for key in keys]
    return max(answers, key=lambda changes: get_args(Action).index(changes.action))


def describe_changes(changes: ConfigChanges) -> str:
    """Return a line for the operator. It names files and options, but no secret."""
    if changes.action == "none":
        return "the configuration in use is that of the files"
    if changes.action == "invalid":
        return f"the files are not valid: {changes.reason}"
    options = f" ({', '.join(changes.options)})" if changes.options else ""
    way = "a reload applies that" if changes.action == "reload" else f"that needs a restart: {changes.reason}"
    return f"changed: {', '.join(changes.paths)}{options}; {way}"


def reload_node(node: LocalNode) -> str:
    """Reload the configuration in every role, and wait until it is in effect. Raise CommandError."""
    for key in node.supervisors:
        if error := ask_supervisor(key, "reload", ReloadResponse).error:
            raise CommandError(f"{key.server_name} keeps its configuration: {error}")
    return "reloaded the configuration"
