"""Tells a form how the text of a field would be understood, while the user types it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from natsfleet.monitor.console.login.requests import Request
from natsfleet.monitor.console.settings import SETTINGS, parse_field, parse_pause, parse_ttl
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.wire.typed_values import parse_count, spell_duration


def _explain_ttl(text: str) -> str:
    ttl_ns = parse_ttl(text)
    return "The key never expires." if ttl_ns is None else spell_duration(ttl_ns)


_EXPLAINERS: Final[Mapping[str, Callable[[str], str]]] = {
    "pause": lambda text: spell_duration(parse_pause(text)),
    "ttl": _explain_ttl,
    "count": lambda text: f"{parse_field(parse_count, text):,}",
    **{f"{kind}.{each.name}": each.explain for kind, settings in SETTINGS.items() for each in settings},
}
"""By the `syntax` of a field."""


class Meaning(Struct, frozen=True):
    """Unless the value `is_valid`, `text` says why it would be refused."""

    text: str
    is_valid: bool


class ExplainField(Request, frozen=True, tag="explain_field"):
    syntax: str
    text: str

    async def run(self, api: JetStream) -> Meaning:
        if self.syntax not in _EXPLAINERS:
            raise CommandError(f"no field has the syntax {self.syntax!r}")
        try:
            return Meaning(_EXPLAINERS[self.syntax](self.text.strip()), is_valid=True)
        except CommandError as error:
            return Meaning(str(error), is_valid=False)
