"""Writes the fixtures of a format: `python -m tests.durability.write_stores RELEASED_NATSFLEET FORMAT`.

From format 8 on, run it under `bench/slow-disk`. Once a format is released, its archive must never be written again.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

import trio

from tests.durability.format_2_state import write_state
from tests.durability.format_5_state import write_order
from tests.durability.format_6_state import write_message_ids
from tests.durability.format_7_state import write_full_bucket
from tests.durability.format_8_state import write_gap, write_relaxed_stream
from tests.durability.format_9_state import write_replacements
from tests.durability.format_10_state import write_interest
from tests.durability.format_11_state import WITH_PURGED_ACCOUNT, has_purge, write_purge
from tests.durability.format_12_state import write_burst
from tests.kit.deployments import deployment
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import ServerKind
from tests.topology.layouts import Operator

STORES = {"plain": (1, ""), "encrypted": (1, "key: fixture"), "cluster": (3, "")}


def stores(version):
    """Return the node count and `jetstream` options of each store. Format 3 has a layout for each cipher."""
    return STORES | ({"aes": (1, "key: fixture, cipher: aes")} if version >= 3 else {})


SAMPLES = [(version, name) for version in (1, 3, 5, 11, 12) for name in stores(version)]
"""The stores of each format that a release has written."""


def archive_path(version):
    return Path(__file__).parent / f"stores/format-{version}.tar.xz"


LARGE_PAYLOADS = [b"%08d" % number * 65_536 for number in range(16)]


async def write_payload_file(js, folder):
    """Leave `LARGE_PAYLOADS` at the end of a stream, and in a payload file. That needs 2 MiB to arrive during one write."""
    await js.create_stream("LARGE", max_msgs=len(LARGE_PAYLOADS))
    while not any(folder.rglob("*.payloads")):
        for _ in [await js.send("LARGE.new", payload) for payload in LARGE_PAYLOADS]:
            assert "error" not in (await js.client.expect_message()).json()


async def write_streams(fleet, count, jetstream, options, version):
    """Leave 20 messages and a consumer in a checkpoint, and one more message, an ack and a deletion only in the WAL."""
    has_page_files = version >= 6 and not jetstream  # Encrypted ones would add megabytes to the archive.
    accounts = WITH_PURGED_ACCOUNT if has_purge(version, jetstream) else ""
    cluster = JetStreamCluster(fleet, count, options=dict.fromkeys(("n1", "n2", "n3"), options))
    await cluster.start(jetstream=jetstream).seed(num_replicas=count)
    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "worker")
        if version >= 2:
            await write_state(js, "CHECKPOINT", count)
        if version >= 5:
            await write_order(js, "CHECKPOINT", count)
        if has_page_files:
            await write_message_ids(js, count)
    await cluster.stop(*cluster.names)
    assert not has_page_files or any(fleet.folder.rglob("*.pages"))
    await cluster.start(jetstream=jetstream, more=accounts).check_serving()
    async with cluster.client() as js:
        await js.pull("ORDERS", "worker")
        await js.ack(await js.next_delivery())
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=2, no_erase=True)
        if version >= 2:
            await write_state(js, "WAL", count)
        if version >= 5:
            await write_order(js, "WAL", count)
        if version >= 12:
            await write_burst(js, count)
        if version >= 10:
            await write_interest(js, count)
        if version >= 9:
            await write_replacements(js, fleet["n1"], count)
        if version >= 8:
            await write_relaxed_stream(js, count)
        if version >= 7:
            await write_full_bucket(js, count)
        if version >= 8 and not jetstream:
            await write_gap(js, fleet.folder)
        if version >= 4 and not jetstream:
            await write_payload_file(js, fleet.folder)
    if has_purge(version, jetstream):
        await write_purge(cluster)


def write_resolver(fleet, options):
    operator = Operator(fleet.folder)
    fleet.start("n1", operator.config("n1"), **options)
    fleet["n1"].wait_ready()
    config = operator.config("n1", preload_app=False).replace(str(fleet.folder), "@STORE@")
    (fleet.folder / "nats.conf").write_text(config)
    Path(operator.login(operator.app)["user_credentials"]).rename(fleet.folder / "app.creds")


async def main(release, version):
    options = {"wrapper": ["sh", "-c", 'shift; exec "$0" "$@"', release]}
    with tarfile.open(archive_path(version), "w:xz") as archive:
        for name in (*STORES, "resolver") if version == 1 else stores(version):
            with tempfile.TemporaryDirectory() as folder:
                with deployment(ServerKind.NATSFLEET, Path(folder)) as fleet:
                    certificates = set(fleet.folder.iterdir())
                    if name != "resolver":
                        await write_streams(fleet, *stores(version)[name], options, version)
                    else:
                        write_resolver(fleet, options)
                for path in sorted(set(fleet.folder.iterdir()) - certificates):
                    archive.add(path, f"{name}/{path.name}")


if __name__ == "__main__":
    trio.run(main, sys.argv[1], int(sys.argv[2]))
