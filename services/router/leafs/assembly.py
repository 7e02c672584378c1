"""Puts the parts for leaf node connections together from the options."""

from __future__ import annotations

from collections.abc import Callable

from services.router.admission.advertising import split_host_port
from services.router.admission.desk import CheckLater
from services.router.admission.directory import Directory
from services.router.entrances import leaf_tls
from services.router.leafs.arrivals_loop import LeafEntrance
from services.router.leafs.leaf_desk import LeafDesk
from services.router.leafs.leaf_lines import OwnServer
from services.router.leafs.leaf_roster import LeafRoster
from services.router.leafs.leaf_rules import compile_leaf_rules
from services.router.leafs.leafs_loop import LeafLoops, LeafTerms, RemoteRules
from services.router.rules import JETSTREAM_API_LEVEL, leafnode_urls, websocket_urls
from services.shared.config.options.leafnodes import LeafnodesOptions
from services.shared.config.options.node import Options
from services.shared.engine.forwarding import Forwarding
from services.shared.member.accounts import AccountNumbers
from services.shared.member.routes.retrying import Reporting
from services.shared.runtime.role_plan import LEAF_LISTENER, RolePlan
from services.shared.telemetry.log import Logger
from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION


def leaf_loops(
    plan: RolePlan, terms: LeafTerms, *, engine: Forwarding, numbers: AccountNumbers, cluster: Callable[[], str],
    check: CheckLater, log: Logger,
) -> LeafLoops:  # fmt: skip
    """The leaf node connections of a server."""
    # A server that dials hubs needs a cluster name, even if it is alone.
    fallback = plan.identity.server_name or plan.identity.server_id

    def own_cluster() -> str:
        return cluster() or (fallback if loops.dials else "")

    desk = LeafDesk(
        engine=engine,
        rules=terms.rules,
        server=terms.server,
        numbers=numbers,
        roster=LeafRoster(),
        cluster=own_cluster,
        check=check,
        log=log,
    )
    loops = LeafLoops(terms, engine=engine, desk=desk, log=log)
    return loops


def leaf_terms(plan: RolePlan, options: Options, directory: Directory) -> LeafTerms:
    """What the options say; raises ValueError when the TLS files cannot be used."""
    leafnodes = options.leafnodes or LeafnodesOptions()
    return LeafTerms(
        rules=compile_leaf_rules(options, leafnodes, directory),
        server=_own_server(plan, options, leafnodes),
        entrance=LeafEntrance(
            tls=None if leafnodes.tls is None else leaf_tls(leafnodes.tls), compression=leafnodes.compression
        ),
        remotes=RemoteRules(
            reconnect_ns=leafnodes.reconnect_ns,
            reporting=Reporting(connect=options.connect_error_reports, reconnect=options.reconnect_error_reports),
            remotes=leafnodes.remotes,
        ),
    )


def _own_server(plan: RolePlan, options: Options, leafnodes: LeafnodesOptions) -> OwnServer:
    identity = plan.identity
    host, port = leafnodes.host, plan.ports.get(LEAF_LISTENER, leafnodes.port)
    if leafnodes.advertise:
        host, port = split_host_port(leafnodes.advertise, default_port=port)
    return OwnServer(
        server_id=identity.server_id,
        server_name=identity.server_name or identity.server_id,
        version=COMPATIBLE_RELEASE,
        go=f"{PRODUCT} {PRODUCT_VERSION}",
        git_commit=plan.git_commit,
        host=host,
        port=port,
        headers=not options.no_header_support,
        max_payload_bytes=options.max_payload_bytes,
        api_level=JETSTREAM_API_LEVEL,
        urls=leafnode_urls(options, plan.ports),
        ws_urls=websocket_urls(options, plan.ports),
        tls_required=leafnodes.tls is not None,
        tls_verify=leafnodes.tls is not None and (leafnodes.tls.verify or leafnodes.tls.verify_and_map),
        jetstream=options.jetstream is not None,
        domain=options.js_domain.name,
    )
