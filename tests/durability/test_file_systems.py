"""A store on overlayfs and tmpfs, the warnings about file systems, and the errors of removals."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.file_systems import FileSystem, as_image_layer, new_file_system
from tests.kit.jetstream_clusters import JetStreamCluster

# A tmpfs numbers and protects its files differently from the file systems that these tests are about.
pytestmark = pytest.mark.disk


def complaints(cluster: JetStreamCluster, name: str = "n1") -> list[str]:
    """Return the errors in a node's log, and its warnings about the store."""
    lines = cluster.fleet[name].log_text().splitlines()
    return [line for line in lines if "[ERR]" in line or "[WRN] JetStream" in line]


def stream_directory(cluster: JetStreamCluster, name: str = "n1") -> Path:
    return cluster.store(name) / "jetstream/streams/1"


@contextmanager
def in_image(cluster: JetStreamCluster, name: str = "n1") -> Iterator[None]:
    """Put the store of a stopped node into the lower layer of an overlay."""
    with as_image_layer(cluster.store(name), scratch=cluster.fleet.folder / "container"):
        try:
            yield
        finally:
            print(cluster.fleet.logs())


async def prepared_node(fleet: Deployment, jetstream: str = "") -> JetStreamCluster:
    cluster = JetStreamCluster(fleet, 1).start(jetstream=jetstream)
    await cluster.seed()
    await cluster.stop("n1")
    return cluster


async def wait_for_file_check(cluster: JetStreamCluster) -> None:
    """Wait until the node has checked its files. It notices a deleted manifest at the end of a check."""
    text = "manifest is missing or damaged"
    before = cluster.fleet["n1"].log_text().count(text)
    (cluster.store("n1") / "jetstream/manifest").unlink()
    await eventually(lambda: cluster.fleet["n1"].log_text().count(text) > before, what="a check of the files")


@pytest.mark.parametrize("jetstream", ["", "key: secret"], ids=["plain", "encrypted"])
async def test_store_in_an_image_layer_is_intact_and_keeps_new_messages(fleet: Deployment, jetstream: str) -> None:
    cluster = await prepared_node(fleet, jetstream)
    with in_image(cluster):
        for count in (20, 21):
            await cluster.start(jetstream=jetstream).check_serving(count=count)
            await wait_for_file_check(cluster)
            assert [line for line in complaints(cluster) if "manifest is missing" not in line] == []
            fleet.kill("n1")


async def test_directory_from_an_image_layer_that_is_replaced_with_its_copy_is_noticed(fleet: Deployment) -> None:
    cluster = await prepared_node(fleet)
    with in_image(cluster):
        await cluster.start().check_serving()
        await wait_for_file_check(cluster)
        assert not any("streams/1" in line for line in complaints(cluster))
        directory = stream_directory(cluster)
        copy = shutil.copytree(directory, cluster.store("n1") / "copy")
        with paused(cluster):
            shutil.rmtree(directory)
            copy.rename(directory)
        await cluster.wait_for_log("n1", "streams/1 was replaced")
        await cluster.check_serving(count=21)
        await cluster.start().check_serving(count=22)


@contextmanager
def paused(cluster: JetStreamCluster) -> Iterator[None]:
    pid = cluster.fleet["n1"].role_pid("nf-jetstream")
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


async def test_damaged_replica_in_an_image_layer_is_quarantined_and_rebuilt(fleet: Deployment) -> None:
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.stop("n1")
    for state in stream_directory(cluster).glob("state.*"):
        state.write_bytes(state.read_bytes()[:-1])
    files = sorted(path.name for path in stream_directory(cluster).iterdir())
    with in_image(cluster):
        await cluster.start("n1").wait_healthy()
        await cluster.check_serving()
        assert sorted(path.name for path in cluster.store("n1").glob("jetstream/quarantine/1-1/*")) == files


async def test_store_on_tmpfs_survives_a_restart_and_is_warned_of(fleet: Deployment) -> None:
    (fleet.folder / "n1").mkdir()
    with new_file_system(fleet.folder / "n1", FileSystem.TMPFS):
        cluster = await prepared_node(fleet)
        for count in (20, 21):
            await cluster.start().check_serving(count=count)
            [warning] = complaints(cluster)
            assert "[WRN]" in warning and "is on tmpfs" in warning
            fleet.kill("n1")


@contextmanager
def append_only(directory: Path) -> Iterator[None]:
    """Let a directory gain files, but lose none. Permissions would not stop root."""
    subprocess.run(["chattr", "+a", directory], check=True)
    try:
        yield
    finally:
        subprocess.run(["chattr", "-a", directory], check=True)


async def test_wal_segment_that_cannot_be_removed_is_logged_with_the_cause(fleet: Deployment) -> None:
    cluster = await prepared_node(fleet)
    with append_only(cluster.store("n1") / "jetstream/log"):
        await cluster.start().check_serving()
        async with cluster.client() as js:
            await js.begin_secure_delete("ORDERS", 1)
        await cluster.wait_for_log("n1", ".log cannot be removed: Operation not permitted")


async def test_wal_segment_that_cannot_be_quarantined_is_logged_with_the_cause(fleet: Deployment) -> None:
    cluster = await prepared_node(fleet)
    log = cluster.store("n1") / "jetstream/log"
    (cluster.store("n1") / "jetstream/manifest").unlink()
    for segment in log.glob("*.log"):
        segment.write_bytes(b"?" * segment.stat().st_size)
    (log / "quarantine").touch()
    await cluster.start().wait_for_log("n1", ".log cannot be moved to quarantine: File exists")
