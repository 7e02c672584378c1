"""Asks a node of the hub about the settings of its sites, and formats what several commands show."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from natsfleet.shared.client.client import Client, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.system.site_settings import ENDPOINT, RESPONSE_BYTES_MAX, SettingsRequest, SettingsResponse
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

TIMEOUT_S: Final = 30.0


async def ask_settings(client: Client, request: SettingsRequest) -> SettingsResponse:
    """Raise CommandError."""
    await client.connect()
    subject = f"$SYS.REQ.SERVER.{client.info.server_id}.{ENDPOINT}"
    try:
        reply = await client.request(subject, msgspec.json.encode(request), timeout_s=TIMEOUT_S)
        response = decode_json(reply.payload, SettingsResponse, bytes_max=RESPONSE_BYTES_MAX)
    except (RequestError, InvalidJsonError) as error:
        if isinstance(error, RequestError) and error.may_have_arrived:
            raise CommandError(
                f"the node has not answered ({error}). If a rollout was running, `natsfleet edge rollout resume` "
                "continues it at any node"
            ) from None
        raise CommandError(
            f"the node does not answer requests about the settings of sites ({error}). It needs a release after 1.2.0, "
            "a leafnode port and `fleet { edge { ... } }`; run the command beside it, or as a user of the system account"
        ) from None
    if response.error:
        raise CommandError(response.error)
    return response


def format_time(time_s: float) -> str:
    return datetime.fromtimestamp(int(time_s), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def format_table(rows: Sequence[Sequence[str]]) -> str:
    """Align the columns. An empty cell becomes a dash, so that a script can split the lines."""
    cells = [[text or "-" for text in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)
