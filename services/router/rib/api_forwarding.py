"""Imports that take JetStream API requests to nats-server, which listens for them in the system account only."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from services.router.admission.desk import Rules
from services.router.rib.imports import NOTHING, ImportedService

RESPONSE_TIMEOUT_NS: Final = 120_000_000_000
_CONSUMER_CALLS: Final = ("CREATE", "DURABLE", "NAMES", "LIST", "INFO", "DELETE", "PAUSE", "UNPIN", "LEADER", "PEER")
_SUBJECTS: Final = ("$JS.API.INFO", "$JS.API.STREAM.>", *(f"$JS.API.CONSUMER.{call}.>" for call in _CONSUMER_CALLS))
"""Pulls, consumer resets and direct gets are served in the client's own account."""


def with_api_forwarding(rules: Rules, *, cluster: str) -> Rules:
    """The rules with those imports added to every account."""
    system = rules.directory.system_account
    if system is None:
        return rules
    services = tuple(ImportedService(system, each, each, False, RESPONSE_TIMEOUT_NS, False) for each in _SUBJECTS)
    imports = dict(rules.imports)
    for name in rules.directory.accounts.keys() - {system}:
        own = imports.get(name, NOTHING)
        imports[name] = replace(own, services=own.services + services, cluster=cluster)
    return replace(rules, imports=imports)
