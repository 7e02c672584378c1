"""A cluster that release 1.2.0 has finalized at format 12, and whose stream has been idle since format 1.

`python -m tests.durability.idle_streams RELEASED_NATSFLEET` has written the archive, which must never be written again.
"""

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import trio

from natsfleet.shared.files.atomic_write import read_checksummed
from tests.durability.write_stores import archive_path
from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import ServerKind

IDLE_STREAMS = "12-idle"
"""Takes the place of a version in `archive_path`."""
_VERSION_MARKER = b"\xff" * 8
_VERSIONS = (2, 5, 10, 12, 13)


def read_store_format(store):
    """Return the format that a plaintext store is marked with."""
    return json.loads(read_checksummed(str(store / "jetstream/streams.json")))["version"]


def list_checkpoint_formats(store):
    """Return the format of each checkpoint of a plaintext store's streams. One of format 1 has no version."""
    images = [path.read_bytes() for path in sorted(store.glob("jetstream/streams/*/state.[01]"))]
    return [next((each for each in _VERSIONS if _VERSION_MARKER + bytes([each]) in image), 1) for image in images]


async def main(release):
    options = {"wrapper": ["sh", "-c", 'shift; exec "$0" "$@"', release]}
    with tempfile.TemporaryDirectory() as folder, deployment(ServerKind.NATSFLEET, Path(folder)) as fleet:
        subprocess.run(["tar", "-xf", archive_path(1), "-C", folder, "--strip-components=1", "cluster"], check=True)
        cluster = JetStreamCluster(fleet, options=dict.fromkeys(("n1", "n2", "n3"), options))
        stores = [cluster.store(name) for name in cluster.names]
        await cluster.start(more="fleet { auto_finalize: true }").wait_healthy()
        await eventually(lambda: all(read_store_format(store) == 12 for store in stores), within_s=30)
        # This node has the finalizing entry only in its WAL.
        await cluster.kill("n3")
        await cluster.stop("n1", "n2")
        assert all(set(list_checkpoint_formats(store)) == {1} for store in stores)
        with tarfile.open(archive_path(IDLE_STREAMS), "w:xz") as archive:
            for store in stores:
                archive.add(store, f"cluster/{store.name}")


if __name__ == "__main__":
    trio.run(main, sys.argv[1])
