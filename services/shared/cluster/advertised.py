"""The cluster name and URLs advertised to clients in INFO."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from natsfleet.shared.config.options.node import Options

if TYPE_CHECKING:
    from natsfleet.shared.config.options.cluster import ClusterOptions


class AdvertisedCluster(Struct, frozen=True, kw_only=True):
    """The advertised cluster. `urls` are the peers' client URLs, or None until a peer has advertised any.

    `leaf_urls` are advertised to leafnodes. With `lame_duck`, this server's own URLs are omitted.
    """

    name: str
    urls: tuple[str, ...] | None = None
    ws_urls: tuple[str, ...] | None = None
    leaf_urls: tuple[str, ...] = ()
    lame_duck: bool = False


STANDALONE: Final = AdvertisedCluster(name="")
"""Advertised by a server that is not clustered."""


def configured_cluster(options: Options) -> ClusterOptions | None:
    """Return the cluster options, or None if clustering is disabled."""
    cluster = options.cluster
    return cluster if cluster is not None and cluster.port != 0 else None
