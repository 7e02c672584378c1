"""Statistics from the jetstream_node that the router could not pass on are left out."""

from __future__ import annotations

import pytest

from services.router.system.jetstream_stats import parse_jetstream_stats


@pytest.mark.parametrize("payload", [b"", b"[]", b'{"stats":{}}', b'{"config":1}', b'{"config":{},"meta":[1]}'])
def test_malformed_statistics_are_left_out(payload: bytes) -> None:
    assert parse_jetstream_stats(payload) == {}


def test_valid_statistics_are_kept() -> None:
    assert parse_jetstream_stats(b'{"config":{},"meta":{"leader":"n1"}}') == {"config": {}, "meta": {"leader": "n1"}}
