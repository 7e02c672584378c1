"""`natsfleet admin`: maintenance requests to one node, as a user of the system account."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
from typing import Final

import nats.errors

from services.tools.command import CommandError, exit_code_of, progress
from services.tools.connection import add_credential_options, connect

TIMEOUT_S: Final = 120.0
LOOKUP_TIMEOUT_S: Final = 5.0
_ACTIONS: Final = {
    "check": "test the credentials",
    "drain": "move all Raft leaders off the node",
    "balance": "hand over the node's stream leaders for an even spread; run it for every node",
    "finalize": "let the cluster write the newest stored format, which rules out a rollback",
}


def main(arguments: list[str]) -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(prog="natsfleet admin", description="Needs a user of the system account.")
    parser.add_argument(
        "action", choices=_ACTIONS, help=". ".join(f"{name}: {text}" for name, text in _ACTIONS.items())
    )
    parser.add_argument("node", help="the server_name of the node")
    parser.add_argument("--server", "-s", metavar="URL", default=os.environ.get("NATS_URL", "127.0.0.1:4222"))
    add_credential_options(parser)
    options = parser.parse_args(arguments)
    return exit_code_of(parser.prog, lambda: asyncio.run(_run(options)))


async def _run(options: argparse.Namespace) -> None:
    async with connect(options.server, vars(options)) as client:
        try:
            wanted = json.dumps({"server_name": options.node, "exact_match": True}).encode()
            server = json.loads((await client.request("$SYS.REQ.SERVER.PING", wanted, LOOKUP_TIMEOUT_S)).data)["server"]
            if options.action == "check":
                return progress("the system account is reachable")
            if not server["jetstream"]:
                return progress("nothing to do without JetStream")
            request = json.dumps({"action": options.action}).encode()
            reply = await client.request(f"$SYS.REQ.SERVER.{server['id']}.MAINTENANCE", request, TIMEOUT_S)
        except nats.errors.Error as error:
            raise CommandError(
                f"no answer from {options.node} ({error}); check that it runs, and that NATS_URL, NATS_CREDS or NATS_NKEY "
                "name a user of the system account"
            ) from None
    response = json.loads(reply.data)
    if "error" in response:
        raise CommandError(response["error"]["description"])
    progress(response["data"])
