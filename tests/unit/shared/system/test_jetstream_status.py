"""Statistics from the jetstream_node that the router could not pass on are left out."""

from __future__ import annotations

import pytest

from natsfleet.shared.system.jetstream_status import JetStreamSummary, NodeConfig, UsageStats, parse_jetstream_summary
from natsfleet.shared.wire.json_text import encode_json


@pytest.mark.parametrize("payload", [b"", b"[]", b'{"stats":1}', b'{"config":1}', b'{"config":{},"meta":[1]}'])
def test_malformed_statistics_are_left_out(payload: bytes) -> None:
    assert parse_jetstream_summary(payload) == JetStreamSummary()


def test_valid_statistics_are_kept() -> None:
    summary = JetStreamSummary(config=NodeConfig(max_memory=1, max_storage=2), stats=UsageStats(memory=1))
    assert parse_jetstream_summary(encode_json(summary)) == summary
