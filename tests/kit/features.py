"""One marker per feature, which selects its tests in all folders: `pytest -m mqtt`. A test has those that its ID names."""

from __future__ import annotations

import re

_PATTERNS = {
    "accounts": "account|import|export",
    "auth": "auth|login|password|permission|jwt|operator_mode|resolver|callout",
    "configuration": "config|reload|flag",
    "consumers": "consumer",
    "containers": "compose|image|helm|container|memory_limit",
    "dead_letters": "dead_letter|redrive",
    "encryption": "encrypt",
    "gateways": "gateway|supercluster",
    "jetstream": "jetstream|stream|tests/(?:durability|faults|topology)/",
    "key_order": "key_order",
    "leafnodes": "leaf|edge",
    "migration": "migrat|backup",
    "monitoring": "monitor|metric|alert|dashboard|console",
    "mqtt": "mqtt",
    "routes": "route(?!r)",
    "schedules": "schedul",
    "sourcing": "mirror|(?<!re)sourc",
    "tls": "tls|ocsp|certificate",
    "upgrades": "upgrade|format",
    "websocket": "websocket",
}
FEATURES = {name: re.compile(pattern) for name, pattern in _PATTERNS.items()}
