"""Build the leafnode components from the options."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from natsfleet.router.auth.directory import AuthDirectory
from natsfleet.router.config.advertise import split_host_port
from natsfleet.router.config.compiler import JETSTREAM_API_LEVEL, advertises_leafnodes, leafnode_urls, websocket_urls
from natsfleet.router.leafnodes.acceptor import LeafListenerConfig
from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.router.leafnodes.policy import compile_leaf_policy
from natsfleet.router.leafnodes.protocol import LocalServerInfo
from natsfleet.router.leafnodes.service import LeafnodeConfig, LeafnodeService, RemotesConfig
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.listeners.config import compile_leafnode_tls
from natsfleet.shared.cluster.links.dial import ErrorReporting
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.net.tls import ChecksFor, build_tls_client, no_checks
from natsfleet.shared.process.role_plan import LEAF_LISTENER, RolePlan
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION


def build_leafnode_service(
    plan: RolePlan, core: RouterCore, config: LeafnodeConfig, *, cluster: Callable[[], str]
) -> LeafnodeService:
    """Create the leafnode service and its CONNECT handler."""
    # A server with remotes needs a cluster name even if it is not clustered.
    fallback = plan.identity.server_name or plan.identity.server_id

    def local_cluster() -> str:
        return cluster() or (fallback if service.has_remotes else "")

    connect_handler = LeafConnectHandler(core, policy=config.policy, server=config.server, cluster=local_cluster)
    service = LeafnodeService(config, engine=core.engine, connect_handler=connect_handler, log=core.log)
    return service


def compile_leafnode_config(
    plan: RolePlan, options: Options, directory: AuthDirectory, checks: ChecksFor = no_checks
) -> LeafnodeConfig:
    """Compile the leafnode options. Raise ValueError if the TLS files cannot be loaded."""
    leafnodes = options.leafnodes or LeafnodesOptions()
    for remote in leafnodes.remotes:
        if remote.tls is not None:
            # Report an unusable key or cipher suite now. `insecure` saves loading the system's roots.
            build_tls_client(replace(remote.tls, insecure=True))
    return LeafnodeConfig(
        policy=compile_leaf_policy(options, leafnodes, directory),
        server=_local_server(plan, options, leafnodes),
        listener=LeafListenerConfig(
            tls=None if leafnodes.tls is None else compile_leafnode_tls(leafnodes.tls, checks),
            compression=leafnodes.compression,
        ),
        remotes=RemotesConfig(
            reconnect_ns=leafnodes.reconnect_ns,
            reporting=ErrorReporting(connect=options.connect_error_reports, reconnect=options.reconnect_error_reports),
            remotes=leafnodes.remotes,
            checks=checks,
        ),
    )


def _local_server(plan: RolePlan, options: Options, leafnodes: LeafnodesOptions) -> LocalServerInfo:
    identity = plan.identity
    host, port = leafnodes.host, plan.ports.get(LEAF_LISTENER, leafnodes.port)
    if leafnodes.advertise:
        host, port = split_host_port(leafnodes.advertise, default_port=port)
    return LocalServerInfo(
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
        ws_urls=websocket_urls(options, plan.ports) if advertises_leafnodes(options) else (),
        tls_required=leafnodes.tls is not None,
        tls_verify=leafnodes.tls is not None and (leafnodes.tls.verify or leafnodes.tls.verify_and_map),
        jetstream=options.jetstream is not None,
        domain=options.js_domain.name,
    )
