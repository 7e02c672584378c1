"""Service imports that forward JetStream API requests to nats-server.

nats-server subscribes to them only in the system account.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from services.router.accounts.imports import NO_IMPORTS, ResolvedServiceImport
from services.router.connections.connect_handler import RouterConfig

RESPONSE_TIMEOUT_NS: Final = 120_000_000_000
_CONSUMER_CALLS: Final = ("CREATE", "DURABLE", "NAMES", "LIST", "INFO", "DELETE", "PAUSE", "UNPIN", "LEADER", "PEER")
_SUBJECTS: Final = ("$JS.API.INFO", "$JS.API.STREAM.>", *(f"$JS.API.CONSUMER.{call}.>" for call in _CONSUMER_CALLS))
"""Pulls, consumer resets and direct gets are served in the client's own account."""


def with_api_forwarding(config: RouterConfig, *, cluster: str) -> RouterConfig:
    """Return `config` with the forwarding imports added to every non-system account."""
    system = config.directory.system_account
    if system is None:
        return config
    services = tuple(
        ResolvedServiceImport(system, subject, subject, False, RESPONSE_TIMEOUT_NS, False) for subject in _SUBJECTS
    )
    imports = dict(config.imports)
    for name in config.directory.accounts.keys() - {system}:
        existing = imports.get(name, NO_IMPORTS)
        imports[name] = replace(existing, services=existing.services + services, cluster=cluster)
    return replace(config, imports=imports)
