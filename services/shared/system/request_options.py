"""The options that every system request accepts. Like Go's decoder, the parser ignores nulls and unknown fields."""

from __future__ import annotations

from typing import ClassVar, Final, TypeVar

from msgspec import Struct

from services.shared.system.server_info import ServerInfo
from services.shared.wire.go_json.decoding import decode_request

_REQUEST_BYTES_MAX: Final = 1 << 20
"""Larger requests are rejected without being parsed."""


class OptionsError(Exception):
    """A malformed request. The message becomes the description of a 400 error."""


class RequestOptions(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The filters that select the servers which respond. An endpoint with options of its own has a subclass."""

    go_type: ClassVar[str] = "EventFilterOptions"

    server_name: str = ""
    cluster: str = ""
    host: str = ""
    exact_match: bool = False
    tags: list[str] = []
    domain: str = ""
    http_requests: dict[str, int] = {}
    """This node's monitor passes its HTTP request counters here. They are ignored in any other request."""

    def selects(self, server: ServerInfo) -> bool:
        """Return whether a server matches the filters."""
        names = (self.server_name, server.name), (self.cluster, server.cluster), (self.host, server.host)
        for expected, actual in names:
            if expected and (expected != actual if self.exact_match else expected not in actual):
                return False
        folded = {tag.casefold() for tag in server.tags}
        return all(tag.casefold() in folded for tag in self.tags) and self.domain in ("", server.domain)


OptionsT = TypeVar("OptionsT", bound=RequestOptions)


def parse_request_options(body: bytes, kind: type[OptionsT]) -> OptionsT:
    """Decode a request, which may be empty. Raise OptionsError with Go's message, which tools may rely on."""
    if len(body) > _REQUEST_BYTES_MAX:
        raise OptionsError(f"request of {len(body)} bytes exceeds the limit of {_REQUEST_BYTES_MAX}")
    try:
        return decode_request(body, kind) if body else kind()
    except ValueError as error:
        raise OptionsError(str(error)) from error
