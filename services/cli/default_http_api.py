"""Takes the address of the HTTP API from the environment.

Compose and `make cluster` set it there, because a release without the API would refuse the option after a rollback.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.node import HttpApiOptions, Options
from natsfleet.shared.config.urls import split_host_port

_PORT_MAX: Final = 65_535


def offer_http_api(options: Options, address: str) -> Options:
    """Return options with the API at `address`, unless they have a block of their own. Raise ValidationError."""
    if options.fleet.http_api is not None:
        return options
    host, port = split_host_port(address) or ("", "")
    if not (host and port.isascii() and port.isdigit() and int(port) <= _PORT_MAX):
        raise ValidationError(f"NATSFLEET_HTTP_API must be HOST:PORT, got {address!r}")
    return replace(options, fleet=replace(options.fleet, http_api=HttpApiOptions(host=host, port=int(port))))
