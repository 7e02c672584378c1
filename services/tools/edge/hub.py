"""The commands that run at the hub. Each sends its request to the node that it is connected to."""

from __future__ import annotations

import os
import secrets
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from natsfleet.shared.client.client import Client, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.identity import nkeys
from natsfleet.shared.system import enrolment
from natsfleet.shared.system.enrolment import AddSite, HubDetails, SiteRecord, SiteRequest, SiteResponse
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json
from natsfleet.tools.command import progress
from natsfleet.tools.edge.join_token import JoinToken, encode_token
from natsfleet.tools.edge.settings_client import format_time
from natsfleet.tools.edge.site_cluster import create_memberships
from natsfleet.tools.edge.site_files import PLAIN_FILE, write_plain_site
from natsfleet.tools.init.directory import SecretsDirectory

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
    expires, command = format_time(response.records[0].expires_s), f"natsfleet edge join {token}"
    _note(f"Run this command at the site. Its token admits one device, until {expires}.\n")
    progress(command)
    return {"name": request.name, "token": token, "command": command, "expires": expires, "warnings": response.warnings}


async def add_clustered_site(client: Client, request: AddSite, routes: Mapping[str, str]) -> Mapping[str, object]:
    """Add a site of several servers, and print the command that each one runs."""
    secret = secrets.token_urlsafe(SECRET_BYTES)
    request = replace(request, token_sha256=enrolment.hash_secret(secret), servers=list(routes))
    response, hub = await _add(client, request)
    if not response.records[0].servers:
        raise CommandError("the node has added a site of one server, because its release knows no others; upgrade it")
    expires, servers = format_time(response.records[0].expires_s), list[dict[str, str]]()
    _note(f"Run each command on its server. The tokens admit one device for each server, until {expires}.")
    for membership in create_memberships(routes):
        token = encode_token(JoinToken(name=request.name, secret=secret, hub=hub, cluster=membership))
        command = f"natsfleet edge join {token}"
        _note(f"\nOn {membership.server}:")
        progress(command)
        servers.append({"name": membership.server, "token": token, "command": command})
    return {"name": request.name, "servers": servers, "expires": expires, "warnings": response.warnings}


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


async def read_records(client: Client) -> tuple[list[SiteRecord], list[str]]:
    """Return each site's record, and the hub's warnings about them."""
    page = await _ask(client, enrolment.ListSites())
    records, warnings = {each.name: each for each in page.records}, set(page.warnings)
    while page.after:
        page = await _ask(client, enrolment.ListSites(page.after))
        records |= {each.name: each for each in page.records}
        warnings.update(page.warnings)
    return list(records.values()), sorted(warnings)


async def read_connected(client: Client) -> dict[str, str]:
    """Return the hub's node for each site that is connected, and for each server of a clustered one."""
    return (await _ask(client, enrolment.ListConnected())).connected
