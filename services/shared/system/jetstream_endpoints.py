"""Monitoring endpoints handled by the jetstream_node rather than the router."""

from __future__ import annotations

from typing import Final

STREAM_ENDPOINTS: Final = ("JSZ", "HEALTHZ", "RAFTZ")
