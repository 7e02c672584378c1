"""The subject mappings that implement JetStream domains.

A request with this server's own domain prefix loses the prefix. In an account with a `default_js_domain`, a request
without a prefix gets that one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from services.shared.config.options.node import Options
from services.shared.member.accounts import account_limits

if TYPE_CHECKING:
    from services.shared.config.options.mappings import SubjectMapping

_REQUESTS: Final = ("INFO", "STREAM.>", "CONSUMER.>", "DIRECT.>", "META.>", "SERVER.>", "ACCOUNT.>")
_STORES: Final = ("$KV.>", "$OBJ.>")


def domain_mappings(options: Options) -> Callable[[str], tuple[SubjectMapping, ...]]:
    """A function from an account's name to its mappings."""
    # A cluster member without JetStream stands for the domain, too. A leafnode leaves the prefix to its hub.
    dials_hubs = options.leafnodes is not None and bool(options.leafnodes.remotes)
    has_domain = options.jetstream is not None or (options.cluster is not None and not dials_hubs)
    own = options.js_domain.name if has_domain else ""
    usual = _mappings(_unprefixed(own)) if own else ()
    enabled = account_limits(options) if options.jetstream is not None and options.default_js_domain else {}

    def of_account(name: str) -> tuple[SubjectMapping, ...]:
        default = options.default_js_domain.get(name, "")
        if default in ("", own) or enabled.get(name) is not None:
            return usual
        return usual + _mappings({local: prefixed for prefixed, local in _unprefixed(default).items()})

    return of_account


def _unprefixed(domain: str) -> dict[str, str]:
    """The subjects of a domain, each with its form within that domain."""
    local = {below: f"$JS.API.{below}" for below in _REQUESTS} | {below: below for below in _STORES}
    return {f"$JS.{domain}.API.{below}": subject for below, subject in local.items()}


def _mappings(destinations: Mapping[str, str]) -> tuple[SubjectMapping, ...]:
    from services.shared.config.options.mappings import MappingDestination, SubjectMapping

    return tuple(
        SubjectMapping(source=source, destinations=(MappingDestination(subject=subject),))
        for source, subject in destinations.items()
    )
