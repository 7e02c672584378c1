"""Account info comes from the stream worker's totals, and from each stream if those are incomplete."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

from tests.unit.jetstream_node.api.serving.test_dispatcher import ALLOWED, open_api


async def test_engine_and_registry_agree_on_the_checksum(tmp_path: Path) -> None:
    async with open_api(tmp_path, limits=ALLOWED) as api:
        for name, storage in (("A", "file"), ("B", "memory"), ("C", "file")):
            await api.request(f"STREAM.CREATE.{name}", name=name, storage=storage)
            await api.request(f"CONSUMER.CREATE.{name}.D", stream_name=name, config={"durable_name": "D"})
        await api.request("STREAM.DELETE.A")
        with patch.object(api.core.rpc, "call_leaders", side_effect=AssertionError("visited each stream")):
            assert (await api.request("INFO"))["consumers"] == 2
        # If the totals do not add up, each stream is asked.
        with patch.object(api.core.store, "led_totals", return_value=[]):
            assert (await api.request("INFO"))["consumers"] == 2
