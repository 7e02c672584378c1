"""`natsfleet admin`: maintenance of one node or of its cluster, as a user of the system account."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
from typing import Final, TypedDict

import msgspec

from services.shared.client.client import Client, RequestError, connect
from services.shared.client.errors import CommandError
from services.shared.client.settings import add_connection_options, resolve_settings
from services.shared.process.command_line import add_json_option, command_parser
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json
from services.tools.command import progress, run_command
from services.tools.spread import Node, spread_clients

ACTION_TIMEOUT_S: Final = 120.0
_ACTIONS: Final = {
    "check": "test the credentials",
    "drain": "move all Raft leaders off the node",
    "balance": "transfer stream leadership from the node to spread leaders evenly; run it for every node",
    "spread": "close surplus client connections in the node's cluster, so that they reconnect to other nodes",
    "finalize": "let the cluster write the newest stored format, which rules out a rollback",
}
_WITHOUT_SYSTEM_USER: Final = ". Without such a user, restart the node with `fleet { auto_finalize: true }`"


class AdminResult(TypedDict):
    """The output of `--json`."""

    server_id: str
    result: str


class _Server(Node, frozen=True):
    jetstream: bool = False


class _Error(msgspec.Struct, frozen=True):
    description: str = ""


class _Response(msgspec.Struct, frozen=True):
    server: _Server
    data: object = None
    error: _Error | None = None


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = command_parser(
        "natsfleet admin",
        "Sends a maintenance request to one node. It needs a user of the system account.",
        example="natsfleet admin drain n1 --server tls://n1.example.com --creds system.creds",
    )
    parser.add_argument(
        "action", choices=_ACTIONS, help=". ".join(f"{name}: {text}" for name, text in _ACTIONS.items())
    )
    parser.add_argument("node", help="the server_name of the node")
    add_json_option(parser)
    add_connection_options(parser)
    options = parser.parse_args(arguments)
    if not options.node:
        parser.error("the name of the node is empty")
    return run_command(parser.prog, lambda: asyncio.run(_run(options)), as_json=options.json)


async def _run(options: argparse.Namespace) -> AdminResult:
    async with connect(resolve_settings(options, os.environ)) as client:
        try:
            result = await _perform(client, action=options.action, node=options.node)
        except (RequestError, InvalidJsonError) as error:
            hint = _WITHOUT_SYSTEM_USER if options.action == "finalize" else ""
            raise CommandError(
                f"no response from {options.node} through {client.servers} ({error}); check that it is running and "
                f"that NATS_URL, NATS_CREDS or NATS_NKEY name a user of the system account{hint}"
            ) from None
    progress(result["result"])
    return result


async def _perform(client: Client, *, action: str, node: str) -> AdminResult:
    server_filter = json.dumps({"server_name": node, "exact_match": True}).encode()
    server = decode_json((await client.request("$SYS.REQ.SERVER.PING", server_filter)).payload, _Response).server
    if action == "check":
        return AdminResult(server_id=server.id, result=f"the system account is reachable; the server ID is {server.id}")
    if action == "spread":
        return AdminResult(server_id=server.id, result=await spread_clients(client, server))
    if not server.jetstream:
        return AdminResult(server_id=server.id, result="nothing to do without JetStream")
    request = json.dumps({"action": action}).encode()
    reply = await client.request(f"$SYS.REQ.SERVER.{server.id}.MAINTENANCE", request, timeout_s=ACTION_TIMEOUT_S)
    if (response := decode_json(reply.payload, _Response)).error is not None:
        raise CommandError(response.error.description)
    return AdminResult(server_id=server.id, result=str(response.data))
