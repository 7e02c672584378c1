"""Finds and replaces the `tls` blocks of a configuration."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from msgspec.structs import replace

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions


def map_tls_blocks(options: Options, change: Callable[[TlsOptions], TlsOptions]) -> Options:
    """Return the options with each `tls` block replaced by the result of `change`."""

    def changed(tls: TlsOptions | None) -> TlsOptions | None:
        return tls and change(tls)

    cluster, gateway, leafnodes = options.cluster, options.gateway, options.leafnodes
    websocket, mqtt, account_server = options.websocket, options.mqtt, options.fleet.account_server
    if gateway is not None:
        gateways = tuple(replace(remote, tls=changed(remote.tls)) for remote in gateway.gateways)
        gateway = replace(gateway, tls=changed(gateway.tls), gateways=gateways)
    if leafnodes is not None:
        remotes = tuple(replace(remote, tls=changed(remote.tls)) for remote in leafnodes.remotes)
        leafnodes = replace(leafnodes, tls=changed(leafnodes.tls), remotes=remotes)
    if account_server is not None:
        account_server = replace(account_server, tls=changed(account_server.tls))
    http_api = options.fleet.http_api
    if http_api is not None:
        http_api = replace(http_api, tls=changed(http_api.tls))
    return replace(
        options,
        tls=changed(options.tls),
        cluster=cluster and replace(cluster, tls=changed(cluster.tls)),
        gateway=gateway,
        leafnodes=leafnodes,
        websocket=websocket and replace(websocket, tls=changed(websocket.tls)),
        mqtt=mqtt and replace(mqtt, tls=changed(mqtt.tls)),
        operators=replace(options.operators, url_tls=changed(options.operators.url_tls)),
        fleet=replace(options.fleet, account_server=account_server, http_api=http_api),
    )


def list_roles(options: Options, tls: TlsOptions) -> list[Literal["server", "client"]]:
    """Return on which sides of a connection the node presents the certificate of one of its `tls` blocks."""
    cluster, gateway, leafnodes = options.cluster, options.gateway, options.leafnodes
    dialing = [each.tls for each in gateway.gateways] if gateway else []
    dialing += [each.tls for each in leafnodes.remotes] if leafnodes else []
    if any(tls is each for each in (options.operators.url_tls, *dialing)):
        return ["client"]
    return ["server", "client"] if any(each and tls is each.tls for each in (cluster, gateway)) else ["server"]


def list_tls_blocks(options: Options) -> list[TlsOptions]:
    """Return all `tls` blocks."""
    blocks: list[TlsOptions] = []

    def collect(tls: TlsOptions) -> TlsOptions:
        blocks.append(tls)
        return tls

    map_tls_blocks(options, collect)
    return blocks
