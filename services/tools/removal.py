"""`natsfleet admin remove`: asks the meta leader for one step after another, and prints the progress."""

from __future__ import annotations

import time
from typing import Final, TypedDict

import msgspec
import trio

from natsfleet.shared.client.client import Client, RequestError, connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.system.removal import Removal, RemovalStatus
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.command import progress
from natsfleet.tools.spread import SystemResponse

STEP_INTERVAL_S: Final = 0.25
STEP_TIMEOUT_S: Final = 20.0
BLOCKED_MAX_S: Final = 60.0
"""How long the command waits for a node or a leader. It sets no limit while replicas are being copied."""


class RemovalResult(TypedDict):
    """The output of `--json`. `removed` has the nodes that this run has taken out of the meta group."""

    result: str
    removed: list[str]


async def remove_nodes(settings: ConnectionSettings, removal: Removal) -> RemovalResult:
    """Run a removal to its end. Raise CommandError if it is refused, or stays blocked."""
    removed, shown, leader_id, unblocked_s = list[str](), "", "", time.monotonic()
    obstacle = ""
    async with connect(settings) as client:
        while not (status := await _request_step(client, removal, leader_id=leader_id)).is_done:
            if status.refusal:
                raise CommandError(status.refusal)
            removed += status.nodes
            if status.text and status.text != shown:
                progress(shown := status.text)
            obstacle = obstacle if status.leader_id else status.text if status.is_blocked else ""
            if not status.is_blocked and not status.leader_id:
                unblocked_s = time.monotonic()
            elif time.monotonic() > unblocked_s + BLOCKED_MAX_S:
                cause = obstacle or "the nodes do not agree on a meta leader"
                raise CommandError(f"no progress for {BLOCKED_MAX_S:.0f} s: {cause}. Run the same command to resume")
            leader_id = status.leader_id or ("" if status.is_blocked else leader_id)
            await trio.sleep(STEP_INTERVAL_S)
    if names := ", ".join(removed or removal.nodes):
        result = f"removed {names}. A removed node joins again if it restarts or reconnects, so stop it for good"
    else:
        result = "no node is left to remove"
    progress(result)
    return RemovalResult(result=result, removed=removed)


async def _request_step(client: Client, removal: Removal, *, leader_id: str) -> RemovalStatus:
    """Ask the meta leader if it is known, and otherwise the node that the client is connected to."""
    body = msgspec.json.encode({"action": "remove", "removal": removal})
    try:
        await client.connect()
        subject = f"$SYS.REQ.SERVER.{leader_id or client.info.server_id}.MAINTENANCE"
        reply = await client.request(subject, body, timeout_s=STEP_TIMEOUT_S)
        response = decode_json(reply.payload, SystemResponse[RemovalStatus])
    except (RequestError, InvalidJsonError) as error:
        if not leader_id and not client.settings.local_node:
            raise CommandError(
                f"no response through {client.servers} ({error}); connect to a JetStream node as a user of the "
                "system account, or run the command beside one"
            ) from None
        if not leader_id and client.info.server_id and not client.info.jetstream:
            raise CommandError("this node has no JetStream; run the command beside one that has") from None
        return RemovalStatus(text=f"waiting for a response from JetStream ({error})", is_blocked=True)
    if response.data is not None:
        return response.data
    cause = response.error.description if response.error else "no status"
    raise CommandError(f"{response.server.name} did not accept the request ({cause})")
