"""The state that only format 9 produces: a swapped-in stream, a staged replacement and a backup's time."""

import json
import tempfile
from pathlib import Path

from natsfleet.shared.backup.plans import name_replacement
from tests.kit.monitoring import get
from tests.operations.backup.commands import Commands
from tests.operations.samples import fetch, sequences


async def write_replacements(js, server, replicas):
    await js.create_stream("SWAPPED", num_replicas=replicas)
    for key in "abbb":
        await js.publish(f"SWAPPED.{key}")
    await js.create_consumer("SWAPPED", "last", deliver_policy="last_per_subject", filter_subject="SWAPPED.*")
    with tempfile.TemporaryDirectory() as folder:
        commands = Commands(Path(folder), server)
        await commands.run("backup", "--stream=SWAPPED")
        await js.publish("SWAPPED.c")
        await commands.run("restore", "--replace")
    config = {"name": "SWAPPED", "num_replicas": replicas, "metadata": {"natsfleet.migrating": "fixture"}}
    headers = b'NATS/1.0\r\nNatsfleet-Staging: {"is_replacement":true}\r\n\r\n'
    response = await js.request("$JS.API.STREAM.CREATE.SWAPPED", json.dumps(config).encode(), headers=headers)
    assert "error" not in response.json()


async def check_replacements(js, server):
    await js.wait_for_messages("SWAPPED", 4)
    assert sequences(await fetch(js, "SWAPPED", "last", 2)) == [1, 4]
    assert 'natsfleet_backup_age_seconds{account="APP",' in (await get(server, "/metrics")).text
    created = (await js.api(f"STREAM.INFO.{name_replacement('SWAPPED')}"))["created"]
    await js.api("STREAM.DELETE.SWAPPED", replacement_created=created)
    assert (await js.state("SWAPPED"))["messages"] == 0
