"""Cluster-related command-line flags."""

from __future__ import annotations

from urllib.parse import unquote, urlsplit

from msgspec.structs import replace

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.urls import parse_route_url


def with_cluster_flags(options: Options, flags: FlagOverrides) -> Options:
    """Apply the cluster flags to `options`. Raise ValidationError if one is invalid."""
    cluster = options.cluster or ClusterOptions()
    if flags.cluster is not None:
        cluster = _apply_listen_url(cluster, flags.cluster)
    if flags.cluster_name is not None:
        cluster = replace(cluster, name=flags.cluster_name)
    if flags.cluster_advertise is not None:
        cluster = replace(cluster, advertise=flags.cluster_advertise)
    if flags.no_advertise is not None:
        cluster = replace(cluster, no_advertise=flags.no_advertise)
    if flags.connect_retries is not None:
        cluster = replace(cluster, connect_retries=flags.connect_retries)
    if flags.routes is not None:
        cluster = replace(cluster, routes=_routes(flags.routes))
    return replace(options, cluster=cluster)


def _apply_listen_url(cluster: ClusterOptions, text: str) -> ClusterOptions:
    """Apply `nats://[user:password@]host:port`. An empty string disables the route listener."""
    if not text:
        return replace(cluster, port=0, user="", password="", routes=())
    try:
        parts = urlsplit(text)
        host, port = parts.hostname or "", _port(parts.netloc)
    except ValueError as error:
        raise ValidationError(f"error parsing cluster URL: {error}") from None
    if parts.username is not None and parts.password is None:
        raise ValidationError("expected cluster password to be set")
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    return replace(cluster, host=host or cluster.host, port=port, user=user, password=password)


def _port(netloc: str) -> int:
    """Parse the port after the last colon; -1 selects a random port."""
    digits = netloc.rpartition("@")[2].rpartition(":")[2]
    if digits != "-1" and not (digits.isascii() and digits.isdecimal()):
        raise ValueError("expected a port after the host")
    return int(digits)


def _routes(text: str) -> tuple[str, ...]:
    routes = tuple(route.strip() for route in text.split(",") if route.strip())
    for route in routes:
        try:
            parse_route_url(route)
        except ValueError as error:
            raise ValidationError(str(error)) from None
    return routes
