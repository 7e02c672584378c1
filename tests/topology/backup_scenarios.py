"""`natsfleet backup` and `natsfleet restore`, which must work at every site."""

from __future__ import annotations

import asyncio
import json
import random
import subprocess
import tempfile

from tests.kit.servers import find_natsfleet
from tests.topology.sites import WAIT_S


async def run_tool(session, *arguments):
    site, flags = session.site, {"user": "--user", "password": "--password", "user_credentials": "--creds"}
    command = [find_natsfleet(), *arguments, "--json", f"--stream={session.name}", "--inbox-prefix=inbox"]
    command += [f"--server={site.server.host}:{site.server.client_port}", f"--js-api-prefix={site.api}"]
    command += [f"{flags[name]}={value}" for name, value in site.login.items()]
    result = await asyncio.to_thread(subprocess.run, command, capture_output=True, env={}, timeout=2 * WAIT_S)
    assert result.returncode == 0, result.stderr.decode()
    return json.loads(result.stdout)


async def incremental_backup(session):
    """The first message fills `max_payload`, so its page takes two responses."""
    large = random.Random(0).randbytes(session.nc.max_payload - 1024)
    await session.stream()
    await session.fill([large, large[:2048], b"deleted"])
    consumer = await session.pull_consumer()
    await (await consumer.fetch(1, WAIT_S))[0].ack_sync(WAIT_S)
    with tempfile.TemporaryDirectory() as location:
        await run_tool(session, "backup", location)
        await session.api(f"STREAM.MSG.DELETE.{session.name}", seq=3)
        await session.fill([b"new"])
        assert (await run_tool(session, "backup", location))["received_bytes"] < 16 << 10
        await session.api(f"STREAM.DELETE.{session.name}")
        assert (await run_tool(session, "restore", location))["streams"][0]["messages"] == 3
    await session.settle(session.name, session.subject)
    consumer = await session.pull_consumer()
    messages = [(await consumer.fetch(1, WAIT_S))[0] for _ in range(2)]
    assert [(each.metadata.sequence.stream, each.data) for each in messages] == [(2, large[:2048]), (4, b"new")]
