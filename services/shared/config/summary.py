"""What `rolling-upgrade` asks a node about its configuration: a summary to compare, and the changes on disk."""

from __future__ import annotations

from hashlib import sha256
from typing import Literal

from msgspec import Struct

from natsfleet.shared.config.load import demands_credentials
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.urls import parse_route_url
from natsfleet.shared.identity.passwords import is_bcrypt

Action = Literal["none", "reload", "restart", "invalid"]
"""What would bring the node up to date, from the least to the most severe. `invalid` means that nothing would."""


class Summary(Struct, frozen=True, kw_only=True):
    """The output of `-t --summary`. The store's encryption keys and the logins of routes are fingerprints."""

    server_name: str
    store_dir: str
    domain: str
    authenticates_clients: bool
    requires_tls: bool
    cluster_name: str
    has_route_tls: bool
    monitoring: str
    key: str
    previous_key: str
    listeners: dict[str, str]
    route_logins: list[str]
    accepted_route_logins: list[str]
    """Empty if routes need no login, or if the password is a hash."""
    leafnode_users: list[str]
    """The names in the `authorization` block of `leafnodes`."""
    max_file_store: int
    max_memory_store: int


def summarize(options: Options) -> Summary:
    """Return the summary of loaded options."""
    jetstream, cluster = options.jetstream, options.cluster
    scheme = "https" if options.https_port else "http"
    return Summary(
        server_name=options.server_name,
        store_dir=options.store_dir if jetstream else "",
        domain=options.js_domain.name,
        authenticates_clients=authenticates_clients(options),
        requires_tls=options.tls is not None and not options.allow_non_tls,
        cluster_name=cluster.name if cluster else "",
        has_route_tls=cluster is not None and cluster.tls is not None,
        monitoring=f"{scheme}://:{options.https_port or options.http_port}/{options.http_base_path.strip('/')}",
        key=_fingerprint(jetstream.encryption_key) if jetstream else "",
        previous_key=_fingerprint(jetstream.previous_encryption_key) if jetstream else "",
        listeners=_list_listeners(options),
        route_logins=_list_route_logins(cluster) if cluster else [],
        accepted_route_logins=_list_accepted_route_logins(cluster) if cluster else [],
        leafnode_users=[each.nkey or each.user for each in options.leafnodes.users] if options.leafnodes else [],
        max_file_store=jetstream.max_file_bytes if jetstream else -1,
        max_memory_store=jetstream.max_memory_bytes if jetstream else -1,
    )


def _list_listeners(options: Options) -> dict[str, str]:
    kinds = ("client", "route", "gateway", "leafnode", "WebSocket", "MQTT")
    blocks = (options, options.cluster, options.gateway, options.leafnodes, options.websocket, options.mqtt)
    return {kind: f"{each.host}:{each.port}" for kind, each in zip(kinds, blocks, strict=True) if each and each.port}


def _list_route_logins(cluster: ClusterOptions) -> list[str]:
    logins = {cluster.choose_login(parse_route_url(text)) for text in cluster.routes}
    return sorted(_fingerprint(f"{user}:{password}") for user, password in logins)


def _list_accepted_route_logins(cluster: ClusterOptions) -> list[str]:
    if not cluster.user or is_bcrypt(cluster.password):
        return []
    return [_fingerprint(f"{cluster.user}:{each}") for each in (cluster.password, cluster.alternate_password) if each]


def authenticates_clients(options: Options) -> bool:
    """Return whether the client port refuses a client that has no credentials and no certificate."""
    has_certificates = options.tls is not None and options.tls.verify and not options.allow_non_tls
    # A configuration whose only account is the system account leaves the port open.
    has_users = any(account.users for account in options.accounts if account.name != (options.system_account or "$SYS"))
    is_closed = demands_credentials(options) or (has_users and not options.no_auth_user)
    return is_closed or bool(options.fleet.client_token) or has_certificates


def _fingerprint(key: str) -> str:
    return key and sha256(f"natsfleet summary {key}".encode(errors="surrogateescape")).hexdigest()[:8]


class ChangedFile(Struct, frozen=True, kw_only=True):
    """A configuration file that differs from the one in use. `content` is what is in use, or None for a new file."""

    path: str
    content: bytes | None = None
    mode: int = 0


class ConfigChanges(Struct, frozen=True, kw_only=True):
    """`paths` lists all files that differ, also certificates. `options` names the options that differ, without values.

    `running` describes the configuration in use, and `in_use` lists its files. `wanted` describes the one on disk.
    """

    action: Action
    reason: str = ""
    paths: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    files: tuple[ChangedFile, ...] = ()
    running: Summary
    wanted: Summary | None = None
    in_use: tuple[str, ...] = ()
    drop_ins: tuple[str, ...] = ()
