"""Decides whether a leafnode keeps an account's MQTT sessions in the streams of a hub (`docs/design/messages.md#mqtt`)."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from natsfleet.router.config.compiler import enabled_mqtt
from natsfleet.shared.config.options.node import Options


class SessionPlace(Struct, frozen=True, kw_only=True):
    """What a server's configuration says about the JetStream that has its MQTT sessions."""

    domain: str
    """That of the `mqtt` block, or empty."""
    account_domains: Mapping[str, str]
    own_domain: str
    has_jetstream: bool
    """This server has JetStream, or another of its cluster may have it."""
    may_extend: bool
    """It asks a hub in its own domain to serve its JetStream requests."""

    def are_at_hub(self, account: str, *, hub_domain: str) -> bool:
        domain = self.account_domains.get(account) or self.domain
        if domain and domain != hub_domain:
            return False
        if not self.has_jetstream:
            return True
        if hub_domain == self.own_domain:
            return self.may_extend
        return bool(domain)


def find_session_place(options: Options, *, may_extend: bool) -> SessionPlace | None:
    """Return None if the server has no MQTT clients."""
    if (mqtt := enabled_mqtt(options)) is None:
        return None
    return SessionPlace(
        domain=mqtt.js_domain,
        account_domains=options.default_js_domain,
        own_domain=options.js_domain.name,
        has_jetstream=options.jetstream is not None or options.cluster is not None,
        may_extend=may_extend,
    )
