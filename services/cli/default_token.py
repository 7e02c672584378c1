"""Makes `natsfleet up` and the image ask for `NATS_TOKEN` if their configuration would admit everybody."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.node import Options

TOKEN_VARIABLE: Final = "NATS_TOKEN"
USE_TOKEN_VARIABLE: Final = "NATSFLEET_USE_TOKEN"
"""The image sets this. Without it, `natsfleet server` takes no notice of the token, like nats-server."""
_PUBLIC_ROUTE_PASSWORD: Final = "T0pS3cr3t"
"""That of the official image, which deploy/configs/container.conf has too."""


def require_token(options: Options, token: str) -> Options:
    """Return options that admit no client without a secret. Raise ValidationError if the token cannot be added."""
    # Imported lazily, because most starts have no token.
    from natsfleet.shared.config.summary import authenticates_clients
    from natsfleet.shared.role_link.console import is_loopback

    for name, listener in (("mqtt", options.mqtt), ("websocket", options.websocket)):
        if listener is not None and listener.port and listener.no_auth_user:
            raise ValidationError(
                f"{TOKEN_VARIABLE} is set, but the server admits clients without credentials on its {name} port; "
                "unset the variable, or remove no_auth_user"
            )
    if authenticates_clients(options):
        return options
    if options.no_auth_user or options.authorization.defined:
        raise ValidationError(
            f"{TOKEN_VARIABLE} is set, but the configuration admits clients without credentials; "
            "unset the variable, or remove no_auth_user and any authorization block without users"
        )
    if port := find_open_server_port(options):
        raise ValidationError(
            f"{TOKEN_VARIABLE} is set, but any server could read all messages through the {port} port; "
            "give that port a user and a password of its own"
        )
    console = options.fleet.console
    if not is_loopback(options.http_host or options.host):
        console = replace(console, require_login=True)
    return replace(options, fleet=replace(options.fleet, client_token=token, console=console))


def find_open_server_port(options: Options) -> str | None:
    """Return "route" or "gateway" if a server on another host could join on that port without a secret."""
    from natsfleet.shared.role_link.console import is_loopback

    for name, block in (("route", options.cluster), ("gateway", options.gateway)):
        if block is None or not block.port or block.tls is not None or is_loopback(block.host or "0.0.0.0"):
            continue
        if not block.user or block.password == _PUBLIC_ROUTE_PASSWORD:
            return name
    return None
