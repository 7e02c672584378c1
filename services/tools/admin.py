"""`natsfleet admin`: maintenance of one node or of its cluster, as a user of the system account."""

from __future__ import annotations

import argparse
import json
import os
from collections.abc import Mapping
from functools import partial
from typing import Final, TypedDict, get_args

import msgspec
from msgspec.structs import replace

from natsfleet.shared.client.client import Client, RequestError, connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.local import ask_supervisor, select_local_node
from natsfleet.shared.client.settings import (
    DEFAULT_PORT,
    ConnectionSettings,
    add_connection_options,
    read_flags,
    resolve_settings,
)
from natsfleet.shared.config.summary import Action, ConfigChanges
from natsfleet.shared.process.command_line import add_json_option, command_parser
from natsfleet.shared.process.local_nodes import DATA_DIR_VARIABLE, ONLY_NODE, LocalNode, find_local_nodes
from natsfleet.shared.process.maintenance import ReloadResponse
from natsfleet.shared.system.removal import Removal
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.arguments import parse_required_items
from natsfleet.tools.command import progress, run_command
from natsfleet.tools.removal import remove_nodes
from natsfleet.tools.spread import SystemResponse, spread_clients
from natsfleet.tools.tasks import run_async

ACTION_TIMEOUT_S: Final = 120.0
_ACTIONS: Final = {
    "check": "test the credentials",
    "drain": "move all Raft leaders off the node",
    "balance": "transfer stream leadership from the node to spread leaders evenly; run it for every node",
    "spread": "close surplus client connections in the node's cluster, so that they reconnect to other nodes",
    "remove": "move the replicas off the named nodes and take those out of the cluster; run it beside any node",
    "finalize": "let the cluster write the newest stored format, which rules out a rollback",
    "changes": "tell how the local node's configuration differs from its files, and whether a reload suffices",
    "reload": "reload the local node's configuration, and report a rejection",
}
_WITHOUT_SYSTEM_USER: Final = (
    ". Without such a user, run the command beside the node, or restart it with `fleet { auto_finalize: true }`"
)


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


class AdminResult(TypedDict):
    """The output of `--json`."""

    server_id: str
    result: str


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet admin",
        "Sends a maintenance request to one node. Beside that node it needs no login; elsewhere, a system user.",
        example="natsfleet admin drain n1 --server tls://n1.example.com --creds system.creds",
    )
    parser.add_argument(
        "action", choices=_ACTIONS, help=". ".join(f"{name}: {text}" for name, text in _ACTIONS.items())
    )
    parser.add_argument("node", nargs="?", help="the server_name of the node (default: the local one)")
    parser.add_argument("more_nodes", nargs="*", metavar="node", help="remove: further nodes to remove together")
    parser.add_argument(
        "--keep",
        action="extend",
        type=parse_required_items,
        metavar="NODE,...",
        help="remove: remove all other nodes of these nodes' cluster",
    )
    parser.add_argument(
        "--force", action="store_true", help="remove: give up the messages that only nodes that are down have"
    )
    parser.add_argument(
        "--contents", action="store_true", help="changes: add to the JSON the files in use, with their secrets"
    )
    add_json_option(parser)
    add_connection_options(parser, as_system_user=True)
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_intermixed_args(arguments)
    if options.node == "":
        parser.error("the name of the node is empty")
    if options.action == "remove":
        removal = _parse_removal(parser, options)
        return run_command(parser.prog, lambda: _remove(options, removal), as_json=options.json, handles_sigterm=True)
    if options.more_nodes or options.keep is not None or options.force:
        parser.error("only remove takes several nodes, --keep or --force")
    return run_command(parser.prog, lambda: _run(options), as_json=options.json)


def _parse_removal(parser: argparse.ArgumentParser, options: argparse.Namespace) -> Removal:
    nodes = () if options.node is None else (options.node, *options.more_nodes)
    keep = () if options.keep is None else tuple(options.keep)
    if bool(nodes) == bool(keep):
        parser.error("remove needs either the names of the nodes or --keep")
    if not all(nodes):
        parser.error("the name of a node is empty")
    return Removal(nodes=nodes, keep=keep, force=options.force)


def _remove(options: argparse.Namespace, removal: Removal) -> Mapping[str, object]:
    return run_async(remove_nodes, choose_connection(options, node=""), removal)


def _run(options: argparse.Namespace) -> Mapping[str, object]:
    settings = resolve_settings(options, os.environ)
    if options.action in ("changes", "reload"):
        if read_flags(options).url:
            raise CommandError(f"{options.action} acts on the node on this host, so it takes no --server")
        node = select_local_node(settings.local_node or options.node or ONLY_NODE)
        if options.node not in (None, node.router.server_name):
            raise CommandError(
                f"the local node is {node.router.server_name}; run {options.action} beside {options.node}"
            )
        return _act_on_config(node, options)
    settings = choose_connection(options, node=options.node)
    if options.node is None and not settings.local_node:
        raise CommandError("name the node, or run the command beside it")
    name = options.node or select_local_node(settings.local_node).router.server_name
    return run_async(partial(_request, settings, action=options.action, node=name))


def choose_connection(options: argparse.Namespace, *, node: str | None) -> ConnectionSettings:
    """Return the settings of the flags. If those name no server and no login, use a node on this host."""
    settings = resolve_settings(options, os.environ)
    if not settings.local_node and not _names_server_or_login(options, settings):
        return replace(settings, local_node=_find_default_node(node))
    return settings


def _names_server_or_login(options: argparse.Namespace, settings: ConnectionSettings) -> bool:
    """A login in the environment does not count, because a node's container has one."""
    has_flags = replace(read_flags(options), timeout="") != ConnectionSettings()
    return has_flags or bool(settings.context or os.environ.get("NATS_URL"))


def _find_default_node(name: str | None) -> str:
    """Return the local node that a command without a server means, or nothing if that is the default URL.

    An empty `name` means that any node will do.
    """
    nodes = find_local_nodes(os.environ)
    at_default_url = [node for node in nodes if node.router.port == DEFAULT_PORT]
    named = [node for node in nodes if name in ("", node.router.server_name)]
    if name is None or DATA_DIR_VARIABLE in os.environ:
        return ONLY_NODE if nodes or name is None else ""
    fallback = "" if name else ONLY_NODE
    return next((str(found[0].router.pid) for found in (at_default_url, named) if len(found) == 1), fallback)


def _act_on_config(node: LocalNode, options: argparse.Namespace) -> Mapping[str, object]:
    if options.action == "reload":
        progress(result := reload_node(node))
        return {"result": result}
    changes = fetch_changes(node)
    progress(result := describe_changes(changes))
    details = msgspec.to_builtins(changes if options.contents else replace(changes, files=()))
    return {"result": result, **details}


async def _request(settings: ConnectionSettings, *, action: str, node: str) -> AdminResult:
    async with connect(settings) as client:
        try:
            result = await _perform(client, action=action, node=node)
        except (RequestError, InvalidJsonError) as error:
            if settings.local_node:
                raise CommandError(
                    f"no response from {node} ({error}); check its name, and that it is running"
                ) from None
            hint = _WITHOUT_SYSTEM_USER if action == "finalize" else ""
            raise CommandError(
                f"no response from {node} through {client.servers} ({error}); check that it is running and "
                f"that NATS_URL, NATS_CREDS or NATS_NKEY name a user of the system account{hint}"
            ) from None
    progress(result["result"])
    return result


async def _perform(client: Client, *, action: str, node: str) -> AdminResult:
    server_filter = json.dumps({"server_name": node, "exact_match": True}).encode()
    reply = await client.request("$SYS.REQ.SERVER.PING", server_filter)
    server = decode_json(reply.payload, SystemResponse[object]).server
    if action == "check":
        return AdminResult(server_id=server.id, result=f"the system account is reachable; the server ID is {server.id}")
    if action == "spread":
        return AdminResult(server_id=server.id, result=await spread_clients(client, server))
    if not server.jetstream:
        return AdminResult(server_id=server.id, result="nothing to do without JetStream")
    request = json.dumps({"action": action}).encode()
    reply = await client.request(f"$SYS.REQ.SERVER.{server.id}.MAINTENANCE", request, timeout_s=ACTION_TIMEOUT_S)
    if (response := decode_json(reply.payload, SystemResponse[object])).error is not None:
        raise CommandError(response.error.description)
    return AdminResult(server_id=server.id, result=str(response.data))
