"""Measures what a backup transfers after a small share of a large bucket has changed, and then restores it.

    python -m bench.incremental_backup [--gib 10] [--size 4096] [--changed 0.01]

The values are random, so they do not compress. The changes overwrite keys that are chosen at random, which deletes
messages from nearly every chunk. The first run is killed halfway and resumed. Traffic from the server is its `out_bytes`.
Traffic to the storage is the growth of the directory, or what the command reports if that is more, since it includes
replaced checkpoints. Last, the backup is restored onto an empty node, and the snapshots of both streams are compared.

It needs twice the bucket's size on disk, and exits with 1 if a transfer exceeds three times the change.
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import trio

from bench.comparison.topologies import HOST
from bench.kit.api_client import ApiClient
from bench.kit.markdown import MISSING, format_table
from bench.kit.prerequisites import our_command
from bench.kit.servers import LaunchSpec, Server, StorageSpec, free_port
from natsfleet.shared.client.client import connect
from natsfleet.shared.client.jetstream import JetStream
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.tools.migrate.download import save_snapshot

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

STREAM = "KV_bench"
TRANSFER_RATIO_MAX = 3
_WINDOW_BYTES = 8 << 20
_POLL_SECONDS = 0.2


class Transfer(NamedTuple):
    """The cost of one run."""

    from_server: int
    to_storage: int
    seconds: float


class _Digest(io.BytesIO):
    """A file that keeps only the hash of what is written."""

    def __init__(self) -> None:
        self.sha256 = hashlib.sha256()

    def write(self, data: ReadableBuffer) -> int:
        self.sha256.update(data)
        return len(memoryview(data))


async def put(server: Server, keys: Sequence[int], size: int) -> None:
    """Give each key a random value, and wait until all are stored."""
    async with connect(ConnectionSettings(url=server.address, timeout="120s")) as client:
        js, window = JetStream(client, side="server"), max(_WINDOW_BYTES // size, 1)
        for start in range(0, len(keys), window):
            *others, last = keys[start : start + window]
            for key in others:
                client.publish(f"$KV.bench.{key}", os.urandom(size))
            await js.request(f"$KV.bench.{last}", os.urandom(size))


async def hash_snapshot(server: Server) -> str:
    """Hash the stream's state and messages, as a request gives them that neither command uses."""
    async with connect(ConnectionSettings(url=server.address)) as client:
        js, digest = JetStream(client, side="server"), _Digest()
        await save_snapshot(js, await js.stream(STREAM), digest)
        return digest.sha256.hexdigest()


def stored_bytes(location: Path) -> int:
    """Return the size of the finished files in a backup."""
    return sum(path.stat().st_size for pattern in ("data/*/" + "?" * 30, "runs/*") for path in location.glob(pattern))


def command(action: str, server: Server, location: Path) -> list[str]:
    """Return the command line of a backup or a restore."""
    return [*our_command()[:-1], action, str(location), "--server", server.address, "--json"]


def back_up(server: Server, location: Path, monitor_port: int) -> Transfer:
    """Make one run."""

    def out_bytes() -> int:
        with urllib.request.urlopen(f"http://{HOST}:{monitor_port}/varz", timeout=30) as page:
            return int(json.load(page)["out_bytes"])

    sent, stored, begin = out_bytes(), stored_bytes(location), time.monotonic()
    result = json.loads(subprocess.run(command("backup", server, location), stdout=subprocess.PIPE, check=True).stdout)
    seconds = time.monotonic() - begin
    return Transfer(out_bytes() - sent, max(stored_bytes(location) - stored, result["written_bytes"]), seconds)


def kill_backup(server: Server, location: Path, *, after_bytes: int) -> None:
    """Start a run, and kill it once it has stored so much."""
    with subprocess.Popen(command("backup", server, location), stdout=subprocess.DEVNULL) as process:
        while stored_bytes(location) < after_bytes and process.poll() is None:
            time.sleep(_POLL_SECONDS)
        process.kill()
    if process.returncode != -signal.SIGKILL:
        raise SystemExit(f"the backup ended with {process.returncode} before it could be killed")


def format_row(label: str, transfer: Transfer, total: int) -> list[str]:
    """Format a run's transfers as shares of the bucket's values."""
    shares = (f"{size / 2**20:,.1f} MiB ({size / total:.2%})" for size in (transfer.from_server, transfer.to_storage))
    return [label, *shares, f"{transfer.seconds:.1f} s"]


def measure(directory: Path, *, keys: int, size: int, changed: int) -> bool:
    """Print the results, and return whether they are within the target."""
    location, total, port = directory / "backup", keys * size, free_port()
    launch = LaunchSpec(label="ours", command=our_command(), directory=directory)
    storage = StorageSpec(directory=directory / "store", sync="default")
    with Server(launch, "tcp", storage=storage, config=f'http: "{HOST}:{port}"\n') as server:
        with ApiClient(server.load_port) as client:
            config = {"name": STREAM, "subjects": ["$KV.bench.>"], "max_msgs_per_subject": 1}
            client.request_until_accepted(f"STREAM.CREATE.{STREAM}", json.dumps(config))
            trio.run(put, server, range(keys), size)
            if (count := client.request(f"STREAM.INFO.{STREAM}")["state"]["messages"]) != keys:
                raise server.failure(f"the bucket has {count} of {keys} keys")
        kill_backup(server, location, after_bytes=total // 2)
        label = f"resumed after a kill at {stored_bytes(location) / total:.0%}"
        rows = [format_row(each, back_up(server, location, port), total) for each in (label, "unchanged")]
        trio.run(put, server, random.Random(1).sample(range(keys), changed), size)
        rows.append(format_row(f"{changed / keys:.1%} changed", transfer := back_up(server, location, port), total))
        expected = trio.run(hash_snapshot, server)
    shutil.rmtree(storage.directory)
    with Server(launch, "tcp", storage=storage) as server:
        begin = time.monotonic()
        subprocess.run(command("restore", server, location), stdout=subprocess.DEVNULL, check=True)
        seconds, is_equal = time.monotonic() - begin, trio.run(hash_snapshot, server) == expected
    rows.append(
        [f"restore; the snapshots {'are equal' if is_equal else 'DIFFER'}", MISSING, MISSING, f"{seconds:.1f} s"]
    )
    print(format_table(["Run", "From the server", "To the storage", "Time"], rows))
    return is_equal and max(transfer.from_server, transfer.to_storage) <= TRANSFER_RATIO_MAX * changed * size


def main() -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gib", type=float, default=10)
    parser.add_argument("--size", type=int, default=4096, help="bytes in a value")
    parser.add_argument("--changed", type=float, default=0.01, help="the share of keys that are overwritten")
    options = parser.parse_args()
    # Exit cleanly on SIGTERM, so that the server is stopped too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    keys = int(options.gib * 2**30) // options.size
    with tempfile.TemporaryDirectory(prefix="natsfleet-bench-") as directory:
        is_met = measure(Path(directory), keys=keys, size=options.size, changed=round(keys * options.changed))
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
