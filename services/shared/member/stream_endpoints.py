"""The monitoring endpoints that the jetstream_node answers in place of the router."""

from __future__ import annotations

from typing import Final

STREAM_ENDPOINTS: Final = ("JSZ", "HEALTHZ", "RAFTZ")
