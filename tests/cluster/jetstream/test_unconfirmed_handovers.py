"""A node that hands many groups over beside a router that does not answer."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster


async def test_late_router_is_logged_once_and_not_for_each_stream(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client() as js:
            for name in "ABCD":
                await js.create_stream_when_ready(name, num_replicas=3)
                await cluster.transfer_leadership(name, to="n1", via="n1")
        node = cluster.servers["n1"]
        os.kill(router := cluster.servers["n3"].role_pid("nf-router"), signal.SIGSTOP)
        try:
            node.signal(signal.SIGUSR2)
            await eventually(lambda: not node.is_running(), within_s=60)
        finally:
            os.kill(router, signal.SIGCONT)
        assert node.log_text().count("a router has not confirmed a change of leader") == 1
