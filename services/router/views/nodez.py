"""What the monitor needs beyond nats-server's endpoints: which servers it may show, and the response to `NODEZ`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from services.router.views.sources import Sources
from services.shared.config.options.node import Options
from services.shared.identity.claims import bare_token, read_claims
from services.shared.identity.errors import ClaimsError
from services.shared.member.reports import Expiry, Process, RouterReport
from services.shared.runtime.node_usage import node_usage
from services.shared.telemetry.release import PRODUCT_VERSION


def visible_servers(sources: Sources, options: Options, *, cluster: str) -> dict[str, str]:
    """Names by id. The monitoring port has no authentication, so that of a leafnode stops at the hub connection."""
    peers, leafs, gateways = sources.peers(), sources.leafs(), sources.clusters()
    is_leafnode = (
        options.leafnodes is not None and any(not remote.hub for remote in options.leafnodes.remotes)
    ) or any(leaf.spoke for leaf in leafs)
    if options.fleet.monitor_hub or not is_leafnode:
        return sources.others()
    direct = {peer.info.server_id for peer in peers} | {leaf.server_id for leaf in leafs if not leaf.spoke}
    clusters = {cluster, *(gateways.names if gateways is not None else ())} - {""}
    return {
        server_id: name
        for server_id, name in sources.others().items()
        if server_id in direct or sources.cluster_of(server_id) in clusters
    }


def nodez(sources: Sources, options: Options, expiries: list[Expiry], *, supervisor_pid: int) -> RouterReport:
    """`expiries` is from `file_expiries`."""
    remotes = options.leafnodes.remotes if options.leafnodes is not None else ()
    accounts = [
        Expiry("account_jwt", f"{account.claims.name} {account.name}".strip(), account.claims.expires_s)
        for account in options.accounts
        if account.claims is not None and account.claims.expires_s
    ]
    return RouterReport(
        version=PRODUCT_VERSION,
        has_jetstream=options.jetstream is not None,
        processes=msgspec.convert(node_usage(supervisor_pid), list[Process], from_attributes=True),
        expiries=expiries + accounts,
        unreachable_routes=sources.unreachable_routes(),
        leaf_remotes=sum(not remote.disabled for remote in remotes),
        leaf_remotes_connected=sum(leaf.solicited for leaf in sources.leafs()),
    )


def file_expiries(options: Options) -> Iterator[Expiry]:
    """Operator JWTs, leafnode credentials and certificates. A file that cannot be read fails where it is used."""
    remotes = options.leafnodes.remotes if options.leafnodes is not None else ()
    for token in options.operators.jwts:
        if (claims := read_claims(token, "operator")).expires_s:
            yield Expiry("operator_jwt", claims.name or claims.subject, claims.expires_s)
    for path in {remote.credentials for remote in remotes} - {""}:
        with suppress(OSError, ValueError, ClaimsError):
            if expires_s := read_claims(bare_token(Path(path).expanduser().read_text()), "user").expires_s:
                yield Expiry("leafnode_jwt", path, expires_s)
    blocks = (options, options.cluster, options.gateway, options.leafnodes, options.websocket, *remotes)
    for tls in (block.tls for block in blocks if block is not None and block.tls is not None):
        from cryptography.x509 import load_pem_x509_certificates  # Large, so only nodes with TLS load it.

        for path in {tls.ca_file, *(pair.cert_file for pair in tls.certificates)} - {""}:
            with suppress(OSError, ValueError):
                ends = [each.not_valid_after_utc for each in load_pem_x509_certificates(Path(path).read_bytes())]
                # A chain ends with its first link, a CA bundle with its last member.
                yield Expiry("certificate", path, (max if path == tls.ca_file else min)(ends).timestamp())
