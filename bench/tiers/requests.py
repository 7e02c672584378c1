"""The requests that three nodes make to the object store for a stream that grows steadily."""

from __future__ import annotations

import time
from typing import Final

from bench.jetstream.deployment import Deployment
from bench.kit.markdown import format_table
from bench.tiers.nodes import NEAR, Site, sum_metrics
from bench.tiers.stream import UNUPLOADED_BYTES_MAX, NumberedStream

BYTES_PER_SECOND: Final = 1_000_000
_KINDS: Final = ("put", "get", "list", "delete")


def measure_requests(site: Site, *, seconds: int, message_bytes: int) -> str:
    """Return the table. The requests with which the nodes start are not counted."""
    per_second = max(BYTES_PER_SECOND // message_bytes, 1)
    with site.deploy(replicas=3) as deployment:
        stream = NumberedStream(deployment, "STEADY", message_bytes=message_bytes, tier=NEAR)
        stream.append(2 * UNUPLOADED_BYTES_MAX // message_bytes)
        stream.wait_until_tiered()
        deployment.settle()
        begin = time.monotonic()
        before = _count_requests(deployment)
        stream.append(seconds * per_second, per_second=per_second)
        after = _count_requests(deployment)
        elapsed_s = time.monotonic() - begin
    counts = {kind: after[kind] - before[kind] for kind in _KINDS}
    counts["all"] = sum(counts.values())
    rows = [[kind, f"{count:,.0f}", f"{count * 3600 / elapsed_s:,.0f}"] for kind, count in counts.items()]
    return format_table(["Requests at 1 MB/s", f"In {elapsed_s:.0f} s", "In an hour"], rows)


def _count_requests(deployment: Deployment) -> dict[str, float]:
    return {kind: sum_metrics(deployment, tier=NEAR, kind=kind)["requests_total"] for kind in _KINDS}
