"""Writes the configuration of an enrolled site, for natsfleet or for nats-server."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from natsfleet.shared.config.site_settings import CONFIRMED_FILE, TRIAL_FILE
from natsfleet.shared.config.site_template import format_template_file
from natsfleet.shared.system.enrolment import HubDetails
from natsfleet.shared.wire.edge import SITE_USER
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.site_settings import Offer
from natsfleet.shared.wire.untrusted_json import decode_json
from natsfleet.tools.edge.join_token import JoinToken
from natsfleet.tools.edge.site_cluster import MIGRATION, Membership, build_cluster_block
from natsfleet.tools.init.directory import SecretsDirectory, format_config

SITE_FILE: Final = "site.conf"
HUB_FILE: Final = "hub.conf"
TEMPLATE_FILE: Final = "template.conf"
CA_FILE: Final = "hub-ca.pem"
PLAIN_FILE: Final = "nats-server.conf"
TLS_TIMEOUT_S: Final = 5

_OWN_SETTINGS: Final = """\
# Only programs on this machine can connect. Add authorization before you listen on other addresses.
listen: "127.0.0.1:4222"
http: "127.0.0.1:8222"

# Notice a silent loss of the hub within 40 s.
ping_interval: "10s"
ping_max: 3
lame_duck_duration: "30s"
lame_duck_grace_period: "5s"
"""


def _format_identity(
    name: str, hub: HubDetails, *, secret: str, seed: str, directory: Path, cluster: Membership | None = None
) -> str:
    login = quote(SITE_USER, safe="$") + (f":{quote(secret, safe='')}" if secret else "")
    remote: JsonObject = {"urls": [url.replace("://", f"://{login}@", 1) for url in hub.urls], "nkey": seed}
    if any(url.startswith(("tls://", "wss://")) for url in hub.urls):
        ca = {"ca_file": str(directory / CA_FILE)} if hub.ca_pem else {}
        is_first = hub.is_tls_first and hub.urls[0].startswith("tls://")
        remote["tls"] = {**ca, "timeout": TLS_TIMEOUT_S} | ({"handshake_first": True} if is_first else {})
    server: JsonObject = {"server_name": name}
    if cluster is not None:
        server = {"server_name": cluster.server, "cluster": build_cluster_block(name, cluster)}
        remote |= MIGRATION
    return format_config(
        **server,
        jetstream={"store_dir": str(directory), "domain": name},
        leafnodes={"remotes": [remote]},
    )


def write_site(files: SecretsDirectory, directory: Path, token: JoinToken, *, seed: str, is_new_token: bool) -> None:
    """Write the files for natsfleet. The hub may have sent a newer template than that of a token which was used before."""
    if token.hub.ca_pem:
        files.write(CA_FILE, token.hub.ca_pem)
    if is_new_token or not files.has(TEMPLATE_FILE):
        files.write(TEMPLATE_FILE, format_template_file(token.hub.template))
    identity = _format_identity(
        token.name, token.hub, secret=token.secret, seed=seed, directory=directory, cluster=token.cluster
    )
    fleet = format_config(fleet={"data_dir": str(directory), "template_file": str(directory / TEMPLATE_FILE)})
    files.write(
        HUB_FILE, f"# `natsfleet edge join` replaces this file. It has the site's private key.\n{identity}\n{fleet}"
    )
    includes = f'include "{HUB_FILE}"\ninclude "{TEMPLATE_FILE}"'
    files.read_or_create(SITE_FILE, lambda: f"# The site's own settings.\n{includes}\n\n{_OWN_SETTINGS}")


def forget_hub_access(files: SecretsDirectory) -> None:
    """Let the addresses and the CAs of a new token count. The other settings stay, so the site keeps its users."""
    files.remove(TRIAL_FILE)
    if not files.has(CONFIRMED_FILE):
        return
    try:
        offer = decode_json(files.read(CONFIRMED_FILE).encode(), Offer)
    except ValueError:
        files.remove(CONFIRMED_FILE)
        return
    offer = replace(offer, settings=replace(offer.settings, urls=[], ca_pem=""))
    files.write(CONFIRMED_FILE, msgspec.json.encode(offer).decode())


def write_plain_site(
    files: SecretsDirectory, name: str, hub: HubDetails, seed: str, streams: Iterable[JsonObject]
) -> list[str]:
    """Write the files for nats-server, which runs in their directory. Return the names of the streams' files."""
    if hub.ca_pem:
        files.write(CA_FILE, hub.ca_pem)
    identity = _format_identity(name, hub, secret="", seed=seed, directory=Path())
    # The hub accepts only ack subjects that have the site's name in them. natsfleet uses those for the hub alone.
    flags = format_config(feature_flags={"js_ack_fc_v2": True})
    files.write(PLAIN_FILE, f"# This file has the site's private key.\n{identity}\n{flags}\n\n{_OWN_SETTINGS}")
    by_file = {f"{each['name']}.json": json.dumps({"num_replicas": 1} | each, indent=2) for each in streams}
    for file, text in by_file.items():
        files.write(file, text)
    return list(by_file)
