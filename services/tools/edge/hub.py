"""The commands that run at the hub. Each sends its request to the node that it is connected to."""

from __future__ import annotations

import os
import secrets
import shlex
import sys
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from services.shared.client.client import Client, RequestError
from services.shared.client.errors import CommandError
from services.shared.identity import nkeys
from services.shared.system import enrolment
from services.shared.system.enrolment import AddSite, HubDetails, SiteRecord, SiteRequest, SiteResponse
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json
from services.tools.command import progress
from services.tools.edge.join_token import JoinToken, encode_token
from services.tools.edge.site_files import PLAIN_FILE, write_plain_site
from services.tools.init.directory import SecretsDirectory

TIMEOUT_S: Final = 30.0
SECRET_BYTES: Final = 24


async def _ask(client: Client, request: SiteRequest) -> SiteResponse:
    await client.connect()
    subject = f"$SYS.REQ.SERVER.{client.info.server_id}.{enrolment.ENDPOINT}"
    try:
        reply = await client.request(subject, msgspec.json.encode(request), timeout_s=TIMEOUT_S)
        response = decode_json(reply.payload, SiteResponse)
    except (RequestError, InvalidJsonError) as error:
        raise CommandError(
            f"the node does not answer requests about sites ({error}). It needs a leafnode port and "
            "`fleet { edge { ... } }`; run the command beside it, or as a user of the system account"
        ) from None
    if response.error:
        raise CommandError(response.error)
    return response


def _note(text: str) -> None:
    """Only the command for the site goes to stdout, so that a script can take it."""
    print(text, file=sys.stderr, flush=True)


async def _add(client: Client, request: AddSite) -> tuple[SiteResponse, HubDetails]:
    response = await _ask(client, request)
    if response.hub is None:
        raise CommandError("the node's response does not describe the hub")
    for warning in response.warnings:
        _note(f"Warning: {warning}.")
    streams = f" Its streams at the hub: {', '.join(response.hub_streams)}." if response.hub_streams else ""
    _note(f"Added {request.name}, which will dial {', '.join(response.hub.urls)}.{streams}")
    return response, response.hub


async def add_site(client: Client, request: AddSite) -> Mapping[str, object]:
    """Add a site, and print the command that it runs. The hub gets only a hash of the token's secret."""
    secret = secrets.token_urlsafe(SECRET_BYTES)
    response, hub = await _add(client, replace(request, token_sha256=enrolment.hash_secret(secret)))
    token = encode_token(JoinToken(name=request.name, secret=secret, hub=hub))
    expires, command = _format_time(response.records[0].expires_s), f"natsfleet edge join {token}"
    _note(f"Run this command at the site. Its token admits one device, until {expires}.\n")
    progress(command)
    return {"name": request.name, "token": token, "command": command, "expires": expires, "warnings": response.warnings}


async def add_plain_site(client: Client, request: AddSite, directory: Path) -> Mapping[str, object]:
    """Add a site that runs nats-server, and write its files. Their key takes the place of a token."""
    files = SecretsDirectory(directory)
    if files.has(PLAIN_FILE) and not request.replaces:
        raise CommandError(f"{directory / PLAIN_FILE} exists; choose another directory, or add --replace")
    if not os.access(directory, os.W_OK):
        raise CommandError(f"cannot write to {directory}")
    seed = nkeys.generate(nkeys.KeyKind.USER, entropy=os.urandom(nkeys.RAW_BYTES))
    response, hub = await _add(client, replace(request, key=nkeys.public_key(seed)))
    streams = write_plain_site(files, request.name, hub, seed, response.site_streams)
    commands = [f"nats-server -c {PLAIN_FILE}", *(f"nats stream add --config {shlex.quote(file)}" for file in streams)]
    _note(f"Move {directory} to the site. Start the server in it, and then create the site's streams once.\n")
    progress("\n".join(commands))
    return {"name": request.name, "directory": str(directory), "commands": commands, "warnings": response.warnings}


async def revoke_site(client: Client, name: str) -> Mapping[str, object]:
    await _ask(client, enrolment.RevokeSite(name))
    progress(f"Revoked {name}. The hub keeps its streams.")
    return {"name": name}


async def set_group(client: Client, name: str, group: str) -> Mapping[str, object]:
    await _ask(client, enrolment.SetGroup(name, group))
    progress(f"{name} is in {f'group {group}' if group else 'no group'}.")
    return {"name": name, "group": group}


async def list_sites(client: Client) -> Mapping[str, object]:
    page = await _ask(client, enrolment.ListSites())
    records, warnings = {each.name: each for each in page.records}, set(page.warnings)
    while page.after:
        page = await _ask(client, enrolment.ListSites(page.after))
        records |= {each.name: each for each in page.records}
        warnings.update(page.warnings)
    for warning in sorted(warnings):
        _note(f"Warning: {warning}.")
    connected = (await _ask(client, enrolment.ListConnected())).connected
    rows = [_describe(records[name], connected.get(name, "")) for name in sorted(records)]
    table = [_Row("SITE", "STATE", "NODE", "GROUP", "TIME", "KEY"), *rows]
    cells = [[text or "-" for text in msgspec.structs.astuple(row)[:-1]] for row in table]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    lines = ("  ".join(map(str.ljust, row, widths)).rstrip() for row in cells)
    progress("\n".join(lines) if rows else "No site has been added.")
    return {"sites": msgspec.to_builtins(rows)}


class _Row(msgspec.Struct, frozen=True):
    """`time` is when the site joined or was revoked, or when its token expires."""

    name: str
    state: str
    node: str
    group: str
    time: str
    key: str


def _describe(record: SiteRecord, node: str) -> _Row:
    state: str = record.find_state(time.time())
    if state == "joined":
        state = "connected" if node else "disconnected"
    time_s = record.revoked_s or record.joined_s or record.expires_s
    return _Row(record.name, state, node, record.group, _format_time(time_s) if time_s else "", record.key)


def _format_time(time_s: int) -> str:
    return datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
