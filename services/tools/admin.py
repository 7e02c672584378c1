"""`natsfleet admin`: maintenance requests to one node, as a user of the system account."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
from typing import Final

import nats.errors

from services.shared.wire.untrusted_json import parse_json
from services.tools.command import CommandError, progress, run_command
from services.tools.connection import add_credential_options, connect

TIMEOUT_S: Final = 120.0
LOOKUP_TIMEOUT_S: Final = 5.0
_ACTIONS: Final = {
    "check": "test the credentials",
    "drain": "move all Raft leaders off the node",
    "balance": "transfer stream leadership from the node to spread leaders evenly; run it for every node",
    "finalize": "let the cluster write the newest stored format, which rules out a rollback",
}
_WITHOUT_SYSTEM_USER: Final = ". Without such a user, restart the node with `fleet { auto_finalize: true }`"


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = argparse.ArgumentParser(prog="natsfleet admin", description="Needs a user of the system account.")
    parser.add_argument(
        "action", choices=_ACTIONS, help=". ".join(f"{name}: {text}" for name, text in _ACTIONS.items())
    )
    parser.add_argument("node", help="the server_name of the node")
    parser.add_argument("--server", "-s", metavar="URL", default=os.environ.get("NATS_URL", "127.0.0.1:4222"))
    add_credential_options(parser)
    options = parser.parse_args(arguments)
    return run_command(parser.prog, lambda: asyncio.run(_run(options)))


async def _run(options: argparse.Namespace) -> None:
    async with connect(options.server, vars(options)) as client:
        try:
            server_filter = json.dumps({"server_name": options.node, "exact_match": True}).encode()
            reply = await client.request("$SYS.REQ.SERVER.PING", server_filter, LOOKUP_TIMEOUT_S)
            server = parse_json(reply.data)["server"]
            if options.action == "check":
                return progress("the system account is reachable")
            if not server["jetstream"]:
                return progress("nothing to do without JetStream")
            request = json.dumps({"action": options.action}).encode()
            reply = await client.request(f"$SYS.REQ.SERVER.{server['id']}.MAINTENANCE", request, TIMEOUT_S)
        except nats.errors.Error as error:
            hint = _WITHOUT_SYSTEM_USER if options.action == "finalize" else ""
            raise CommandError(
                f"no response from {options.node} ({error}); check that it is running and that "
                f"NATS_URL, NATS_CREDS or NATS_NKEY name a user of the system account{hint}"
            ) from None
    response = parse_json(reply.data)
    if "error" in response:
        raise CommandError(response["error"]["description"])
    progress(response["data"])
