"""natsfleet's own block, `fleet { ... }`. nats-server does not know it, so nothing here has to look like it."""

from __future__ import annotations

from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from services.shared.config.assembly import assemble
from services.shared.config.options.node import FleetOptions, LinkAddress, RoleLinkOptions
from services.shared.config.reading import (
    Entry,
    boolean,
    go_type,
    integer,
    read_block,
    string,
    table,
)
from services.shared.wire.quote import quote

ENGINE_THREADS_MAX: Final = 64
ROUTERS_MAX: Final = 64
TOKEN_CHARS_MIN: Final = 16
SOCKET_PATH_BYTES_MAX: Final = 107


def fleet(entry: Entry) -> FleetOptions:
    """Options that only natsfleet has."""
    if not isinstance(entry.value.data, dict):
        raise entry.problem(f"Expected fleet to be a map, got {go_type(entry.value.data)}")
    return assemble(FleetOptions(), read_block(entry.value.data, _RULES, entry.reading))


def _client_token(entry: Entry) -> str:
    if not (token := string(entry)):
        raise entry.problem("client_token must not be empty")
    return token


def _pending_bytes_max(entry: Entry) -> int:
    size = integer(entry)
    if size < 0:
        raise entry.problem(f"pending_bytes_max wants a size such as 2GB, or 0 to choose itself, got {size}")
    return size


def _engine_threads(entry: Entry) -> int:
    count = integer(entry)
    if not 0 <= count <= ENGINE_THREADS_MAX:
        raise entry.problem(f"engine_threads wants 1 to {ENGINE_THREADS_MAX}, or 0 to choose itself, got {count}")
    return count


def _routers(entry: Entry) -> int:
    count = integer(entry)
    if not 1 <= count <= ROUTERS_MAX:
        raise entry.problem(f"routers wants 1 to {ROUTERS_MAX}, got {count}")
    return count


def _role_link(entry: Entry) -> RoleLinkOptions:
    if not isinstance(entry.value.data, dict):
        raise entry.problem(f"Expected role_link to be a map, got {go_type(entry.value.data)}")
    link = assemble(RoleLinkOptions(), read_block(entry.value.data, _LINK_RULES, entry.reading))
    if link.listen is not None and link.address is None:
        raise entry.problem("role_link has listen but no address, which the other roles connect to")
    if not link.token and any(address is not None and not address.path for address in (link.address, link.listen)):
        raise entry.problem("role_link needs a token on a TCP address")
    return link


def _link_address(entry: Entry) -> LinkAddress:
    text = string(entry)
    if text.startswith("unix:"):
        path = text.removeprefix("unix:")
        if not 0 < len(path.encode()) <= SOCKET_PATH_BYTES_MAX:
            raise entry.problem(f"{entry.key} wants a socket path of 1 to {SOCKET_PATH_BYTES_MAX} bytes")
        return LinkAddress(path=path)
    with suppress(ValueError):
        parts = urlsplit(f"//{text}")
        if parts.hostname and parts.port and not parts.path:
            return LinkAddress(host=parts.hostname, port=parts.port)
    raise entry.problem(f'{entry.key} wants "host:port" or "unix:PATH", got {quote(text)}')


def _link_token(entry: Entry) -> str:
    token = string(entry)
    if len(token) < TOKEN_CHARS_MIN:
        raise entry.problem(f"the role_link token needs at least {TOKEN_CHARS_MIN} characters")
    return token


_LINK_RULES: Final = table(
    ("address", "address", _link_address),
    ("listen", "listen", _link_address),
    ("token", "token", _link_token),
)
_RULES: Final = table(
    ("routers", "routers", _routers),
    ("pending_bytes_max", "pending_bytes_max", _pending_bytes_max),
    ("engine_threads", "engine_threads", _engine_threads),
    ("data_dir", "data_dir", string),
    ("client_token", "client_token", _client_token),
    ("monitor_hub", "monitor_hub", boolean),
    ("role_link", "role_link", _role_link),
)
