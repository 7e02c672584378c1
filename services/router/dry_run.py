"""Compiles everything that a router compiles at startup, without starting the engine or opening a socket. For `-t`."""

from __future__ import annotations

from natsfleet.router.auth.directory import SYNTHETIC_SECRET_CHARS, ListenerKind
from natsfleet.router.cluster.gateways import build_gateway_identity, build_gateway_tls
from natsfleet.router.config.compiler import (
    compile_router_config,
    enabled_cluster,
    enabled_gateway,
    initial_advertised_cluster,
)
from natsfleet.router.leafnodes.setup import compile_leafnode_config
from natsfleet.router.listeners.config import compile_listener_config
from natsfleet.router.ocsp.settings import compile_ocsp
from natsfleet.shared.cluster.routes.engine_transport import build_route_tls
from natsfleet.shared.process.role_plan import MQTT_LISTENER, WEBSOCKET_LISTENER, RolePlan


def check_plan(plan: RolePlan) -> None:
    """Raise ValueError if a router would fail to start with these options."""
    options = plan.options
    config = compile_router_config(
        options,
        identity=plan.identity,
        ports=plan.ports,
        synthetic_secret="A" * SYNTHETIC_SECRET_CHARS,
        git_commit=plan.git_commit,
        advertised=initial_advertised_cluster(options, plan.identity),
    )
    compile_listener_config(options, ListenerKind.CLIENT)
    if WEBSOCKET_LISTENER in plan.ports:
        compile_listener_config(options, ListenerKind.WEBSOCKET)
    if MQTT_LISTENER in plan.ports:
        compile_listener_config(options, ListenerKind.MQTT)
    if (cluster := enabled_cluster(options)) is not None:
        build_route_tls(cluster)
    if (gateway := enabled_gateway(options)) is not None:
        build_gateway_tls(gateway)
        build_gateway_identity(options, gateway, identity=plan.identity, ports=plan.ports)
    if options.leafnodes is not None:
        compile_leafnode_config(plan, options, config.directory)
    compile_ocsp(options)
    if options.fleet.issuers:
        from natsfleet.router.auth.issuers.service import prepare_issuers  # Lazy import: it loads PyJWT and httpx.

        prepare_issuers(options)
