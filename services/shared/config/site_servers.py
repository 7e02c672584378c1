"""The rules for a site of several servers that the hub and the `edge` command share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from natsfleet.shared.wire.edge import NAME_CHARS_MAX, is_name
from natsfleet.shared.wire.go_json.fields import JsonObject

SERVERS_MAX: Final = 15
REPLICAS: Final = 3


def find_servers_error(names: Sequence[str]) -> str | None:
    """Return why these cannot be the servers of a clustered site."""
    if not 2 <= len(names) <= SERVERS_MAX:
        return f"a clustered site has 2 to {SERVERS_MAX} servers"
    if not all(map(is_name, names)):
        return f"the name of a server has 1 to {NAME_CHARS_MAX} letters, digits, - and _"
    if len(set(names)) < len(names):
        return "each server of a site needs a name of its own"
    return None


def replicate_template(template: JsonObject, *, servers: int) -> JsonObject:
    """Return the template for a site with so many servers. That of a single server stays as it is."""
    if servers < 2:
        return template
    replicated = dict(template)
    for kind in ("streams", "buckets"):
        declarations = msgspec.convert(template.get(kind, {}), dict[str, JsonObject])
        replicated[kind] = {
            name: {"num_replicas": min(servers, REPLICAS)} | fields for name, fields in declarations.items()
        }
    return replicated
