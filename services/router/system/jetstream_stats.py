"""Parses the statistics that the jetstream_node sends for `VARZ` and `STATSZ`."""

from __future__ import annotations

from services.shared.wire.untrusted_json import InvalidJsonError, parse_json


def parse_jetstream_stats(payload: bytes) -> dict[str, object]:
    """Return the statistics, or none if they lack the objects that the router edits before it passes them on."""
    try:
        stats = parse_json(payload)
    except InvalidJsonError:
        return {}
    match stats:
        case {"config": dict()} if isinstance(stats.get("meta", {}), dict):
            return dict(stats)
    return {}
