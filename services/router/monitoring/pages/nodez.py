"""The natsfleet-specific SERVERZ and NODEZ endpoints, used by the monitor."""

from __future__ import annotations

import resource
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from natsfleet.router.connections.history import sum_login_failures
from natsfleet.router.monitoring.sources import MonitoringSources
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.tls_blocks import list_tls_blocks
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import extract_jwt, verify_jwt
from natsfleet.shared.linux.usage import boot_time_s, can_open_file, node_usage
from natsfleet.shared.net.tls_files import read_file
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.system.harms import merge_harms
from natsfleet.shared.system.reports import FINDINGS_MAX, Enrolment, Expiry, LimitUse, Process, RouterReport
from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from natsfleet.shared.wire.text_files import decode_trimmed_lines


def visible_servers(sources: MonitoringSources, options: Options, *, cluster: str) -> dict[str, str]:
    """Return server names by ID.

    The monitoring port is unauthenticated, so by default a leafnode hides the hub's servers.
    """
    peers, leafnodes, gateways = sources.peers(), sources.leafnodes(), sources.clusters()
    is_leafnode = (
        options.leafnodes is not None and any(not remote.hub for remote in options.leafnodes.remotes)
    ) or any(leaf.spoke for leaf in leafnodes)
    if options.fleet.monitor_hub or not is_leafnode:
        return sources.other_servers()
    direct = {peer.info.server_id for peer in peers} | {leaf.server_id for leaf in leafnodes if not leaf.spoke}
    clusters = {cluster, *(gateways.names if gateways is not None else ())} - {""}
    return {
        server_id: name
        for server_id, name in sources.other_servers().items()
        if server_id in direct or sources.cluster_of(server_id) in clusters
    }


def nodez(sources: MonitoringSources, options: Options, expiries: list[Expiry], plan: RolePlan) -> RouterReport:
    """Build the NODEZ response. `expiries` comes from `file_expiries`."""
    remotes = options.leafnodes.remotes if options.leafnodes is not None else ()
    accounts = [
        Expiry(
            "account_jwt",
            f"{account.claims.name} {account.name}".strip(),
            account.claims.expires_s,
            account.claims.issued_s,
        )
        for account in options.accounts
        if account.claims is not None and account.claims.expires_s
    ]
    now_s = sources.wall_ns() / 1e9
    logins = [sources.failures.logins(now_s), *(counters.logins for counters in sources.siblings())]
    processes = msgspec.convert(node_usage(plan.node_pid), list[Process], from_attributes=True)
    gateways, clusters = options.gateway.gateways if options.gateway is not None else (), sources.clusters()
    enrolment = sources.enrolment() or Enrolment()
    return RouterReport(
        version=PRODUCT_VERSION,
        has_jetstream=options.jetstream is not None,
        processes=processes,
        forked_s=boot_time_s() + plan.forked_uptime_s,
        expiries=expiries + accounts,
        unreachable_routes=sources.unreachable_routes(),
        leaf_remotes=sum(not remote.disabled for remote in remotes),
        leaf_remotes_connected=sum(leaf.solicited for leaf in sources.leafnodes()),
        hub_errors=sources.hub_errors()[:3],
        internal_errors=sources.internal_errors(),
        long_steps=sources.long_steps(),
        certificate_error=sources.rejections().certificate_error,
        reload_error=sources.rejections().reload_error,
        harms=merge_harms([sources.harms(), *(counters.harms for counters in sources.siblings())]),
        near_limits=[use for use in _list_limits(sources, options, processes) if use.is_near_count][:FINDINGS_MAX],
        missing_gateways=[
            name
            for name in dict.fromkeys(each.name for each in gateways)
            if clusters is not None and name != clusters.name and clusters.outbound(name) is None
        ],
        unreachable_issuers=sources.unreachable_issuers(),
        expected_leafnodes=sorted({*options.fleet.expected_leafnodes, *enrolment.joined}),
        invited_leafnodes=enrolment.invited,
        revoked_leafnodes=enrolment.revoked,
        unapplied=enrolment.unapplied,
        duplicate_leafnodes=sources.duplicate_leafnodes(),
        metrics_objects_max=options.fleet.metrics_objects_max,
        is_lame_duck=sources.is_lame_duck(),
        stopped_servers=sources.stopped_servers(),
        login_failures=sum_login_failures(logins),
        connected_leafnodes=sources.connected_sites(),
        departed_leafnodes=sources.departed_sites(),
    )


def _list_limits(sources: MonitoringSources, options: Options, processes: Sequence[Process]) -> Iterator[LimitUse]:
    """Yield the limits on connections that matter to this node."""
    yield LimitUse("max_connections", sources.totals().conns, options.max_connections)
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    yield LimitUse(
        "open_files", max((each.open_fds for each in processes), default=0) if can_open_file() else files_max, files_max
    )
    connected = sources.counts.accounts_on_node()
    for account in (each for each in options.accounts if each.name in connected):
        name, limits = account.name, account.limits
        yield LimitUse("max_connections", sources.counts.count(name), limits.max_connections, name)
        yield LimitUse("max_leafnodes", sources.counts.everywhere(name).leafnodes, limits.max_leafnodes, name)


def file_expiries(options: Options) -> Iterator[Expiry]:
    """Yield the expiries of operator JWTs, leafnode credentials and certificates.

    Unreadable files are reported elsewhere.
    """
    remotes = options.leafnodes.remotes if options.leafnodes is not None else ()
    for token in options.operators.jwts:
        if (claims := verify_jwt(token, "operator")).expires_s:
            yield Expiry("operator_jwt", claims.name or claims.subject, claims.expires_s, claims.issued_s)
    for path in {remote.credentials for remote in remotes} - {""}:
        with suppress(OSError, ValueError, ClaimsError):
            token = extract_jwt(decode_trimmed_lines(Path(path).expanduser().read_bytes()))
            if (user := verify_jwt(token, "user")).expires_s:
                yield Expiry("leafnode_jwt", path, user.expires_s, user.issued_s)
    for tls in list_tls_blocks(options):
        from cryptography.x509 import load_pem_x509_certificates  # Lazy import: large library.

        for path in {tls.ca_file, *(pair.cert_file for pair in tls.certificates)} - {""}:
            with suppress(OSError, ValueError):
                expiries = [
                    Expiry(
                        "certificate", path, each.not_valid_after_utc.timestamp(), each.not_valid_before_utc.timestamp()
                    )
                    for each in load_pem_x509_certificates(decode_trimmed_lines(read_file(tls, path)).encode())
                ]
                # A chain expires with its earliest certificate, a CA bundle with its latest.
                yield (max if path == tls.ca_file else min)(expiries, key=lambda expiry: expiry.time_s)
