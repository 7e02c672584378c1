"""Subject mappings that implement JetStream domains.

The local domain's prefix is stripped from requests. In an account with a `default_js_domain`, that domain's prefix is
added to unprefixed requests.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from natsfleet.shared.accounts.registry import jetstream_limits_by_account
from natsfleet.shared.config.options.node import Options

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import SubjectMapping

_REQUESTS: Final = ("INFO", "STREAM.>", "CONSUMER.>", "DIRECT.>", "META.>", "SERVER.>", "ACCOUNT.>")
_STORES: Final = ("$KV.>", "$OBJ.>")


def domain_mappings(options: Options) -> Callable[[str], tuple[SubjectMapping, ...]]:
    """Return a function that maps an account name to its domain mappings."""
    # A cluster member strips the prefix even without JetStream. A leafnode without JetStream leaves that to its hub.
    has_remotes = options.leafnodes is not None and bool(options.leafnodes.remotes)
    has_domain = options.jetstream is not None or (options.cluster is not None and not has_remotes)
    local_domain = options.js_domain.name if has_domain else ""
    base = _mappings(_unprefixed(local_domain)) if local_domain else ()
    enabled = (
        jetstream_limits_by_account(options) if options.jetstream is not None and options.default_js_domain else {}
    )

    def for_account(name: str) -> tuple[SubjectMapping, ...]:
        default = options.default_js_domain.get(name, "")
        if not default or enabled.get(name) is not None or (default == local_domain and name not in enabled):
            return base
        outward = _mappings({local: prefixed for prefixed, local in _unprefixed(default).items()})
        # This node's JetStream does not serve the account, so the request is for a leafnode with the same domain name.
        return outward if default == local_domain else base + outward

    return for_account


def _unprefixed(domain: str) -> dict[str, str]:
    """Map each domain-prefixed subject to its local form."""
    local = {suffix: f"$JS.API.{suffix}" for suffix in _REQUESTS} | {suffix: suffix for suffix in _STORES}
    return {f"$JS.{domain}.API.{suffix}": subject for suffix, subject in local.items()}


def _mappings(destinations: Mapping[str, str]) -> tuple[SubjectMapping, ...]:
    from natsfleet.shared.config.options.accounts import MappingDestination, SubjectMapping

    return tuple(
        SubjectMapping(source=source, destinations=(MappingDestination(subject=subject),))
        for source, subject in destinations.items()
    )
