"""Options of the resolver's HTTP listener."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from services.shared.config.options.tls import TlsOptions


class AccountServerOptions(Struct, frozen=True, kw_only=True):
    """`fleet { account_server { ... } }`. A `port` of -1 picks a free port; `read_only` rejects updates."""

    host: str = "127.0.0.1"
    port: int = 9090
    read_only: bool = False
    tls: TlsOptions | None = None
