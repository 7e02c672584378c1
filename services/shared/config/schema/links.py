"""Rules that the `cluster`, `gateway` and `leafnodes` blocks have in common."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.schema.rules import Entry, as_list, as_map, as_string, integer
from natsfleet.shared.config.syntax.values import Value

_ONLY_FOR_CLIENTS: Final = {
    "users": "allow multiple users",
    "token": "support tokens",
    "auth_callout": "support callouts",
}


class UrlRules(NamedTuple):
    """The URLs of one `kind` of link. `parse` raises ValueError, and `redact` hides credentials."""

    kind: str
    parse: Callable[[str], object]
    redact: Callable[[str], str]

    def one(self, entry: Entry) -> tuple[str, ...]:
        return (self._check(entry.value),)

    def many(self, entry: Entry) -> tuple[str, ...]:
        """Read a list, and drop repeated URLs with a warning."""
        urls: dict[str, None] = {}
        diagnostics = entry.context.diagnostics
        for element in as_list(entry.value):
            with diagnostics.collecting():
                if (url := self._check(element)) in urls:
                    diagnostics.warn(self.redact(url), f"Duplicate {self.kind} entry detected", at=element.at)
                urls[url] = None
        return tuple(urls)

    def _check(self, value: Value) -> str:
        text = as_string(value)
        try:
            self.parse(text)
        except ValueError as error:
            raise OptionError(str(error), at=value.at) from None
        return text


def refuse_client_logins(entry: Entry, *, block_name: str) -> None:
    """Raise OptionError if the `authorization` of routes or gateways has an option that only clients can use."""
    keys = {key.lower() for key in as_map(entry.value)}
    for name, reason in _ONLY_FOR_CLIENTS.items():
        if name in keys:
            raise entry.error(f"{block_name} authorization does not {reason}")


def tls_between_servers(entry: Entry) -> TlsOptions:
    from natsfleet.shared.config.schema.tls import parse_tls

    return parse_tls(entry, between_servers=True)


def connect_retries(entry: Entry) -> int:
    return max(0, integer(entry))
