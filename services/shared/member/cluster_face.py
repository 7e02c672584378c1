"""What a server tells its clients of the cluster it is in."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from services.shared.config.options.node import Options

if TYPE_CHECKING:
    from services.shared.config.options.cluster import ClusterOptions


class Face(Struct, frozen=True, kw_only=True):
    """`urls` are those of the other servers, None before the first was heard of.

    `leaf_urls` are for leaf nodes. `leaving`: our own are not told any more.
    """

    name: str
    urls: tuple[str, ...] | None = None
    ws_urls: tuple[str, ...] | None = None
    leaf_urls: tuple[str, ...] = ()
    leaving: bool = False


STANDALONE: Final = Face(name="")
"""What clients are told of a cluster where there is none."""


def shown_cluster(options: Options) -> ClusterOptions | None:
    """The cluster that the configuration asks for."""
    cluster = options.cluster
    return cluster if cluster is not None and cluster.port != 0 else None
