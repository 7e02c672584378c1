"""A store that cannot be written is logged and unhealthy, and its consumers lose track of no message."""

from __future__ import annotations

import os
import resource
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from natsfleet.jetstream_node.storage.meta_store import CHECKPOINT_ENTRIES
from natsfleet.supervisor.lifecycle.restarts import FAILED_STARTS_MAX
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.small_disks import small_disk

PAYLOAD = b"x" * 100_000


@asynccontextmanager
async def start(store: Path) -> AsyncIterator[tuple[Server, JetStreamClient]]:
    config = f'jetstream {{ store_dir: "{store}" }}\nhttp: "127.0.0.1:-1"'
    async with running_server(ServerKind.NATSFLEET, config=config) as server, jetstream_client(server) as js:
        yield server, js


async def wait_for_health(server: Server, error: str) -> None:
    async def matches() -> bool:
        reported = (await get(server, "/healthz")).json().get("error", "")
        return error in reported if error else not reported

    await eventually(matches, within_s=30, what=f"the health error {error!r}")


@contextmanager
def failing_writes(server: Server) -> Iterator[None]:
    pid = server.role_pid("nf-jetstream")
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
    yield
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))


@contextmanager
def immutable(path: Path) -> Iterator[None]:
    """Refuse changes to a file, or new files in a directory. Permissions would not stop root."""
    subprocess.run(["chattr", "+i", path], check=True)
    try:
        yield
    finally:
        subprocess.run(["chattr", "-i", path], check=True)


async def test_jobs_delivered_during_a_write_error_survive_a_crash(tmp_path: Path) -> None:
    async with start(tmp_path) as (server, js):
        await js.create_stream("S", retention="workqueue")
        await js.create_consumer("S", "C", ack_wait=3600 * 10**9)
        for job in range(1, 6):
            await js.publish("S.a", b"%d" % job)
        with failing_writes(server):
            assert await js.send("S.a", b"6")
            await wait_for_health(server, "write error")
            await js.pull("S", "C", {"batch": 3})
            first, second, _ = [await js.next_delivery() for _ in range(3)]
            await js.client.send(f"PUB {first.reply} 0\r\n\r\n".encode())
            assert "error" in await js.publish("S.a", b"rejected")
        await wait_for_health(server, "")
        await js.ack(second)
        await js.pull("S", "C")
        while not (fourth := await js.client.expect_message()).reply:
            pass  # the late acknowledgement of job 6
        await js.ack(fourth)
        server.kill()
    async with start(tmp_path) as (_, js):
        info = await js.api("CONSUMER.INFO.S.C")
        assert (info["num_ack_pending"], info["num_pending"], info["ack_floor"]["stream_seq"]) == (1, 2, 2)
        assert (await js.state("S"))["messages"] == 3


@pytest.mark.parametrize(
    ("folder", "logged", "reported"),
    [
        ("log", "messages cannot be stored", "write error"),
        ("streams", 'stream "S" c', "this replica cannot write its files"),
    ],
)
async def test_directory_that_refuses_new_files_is_reported_until_it_works(
    tmp_path: Path, folder: str, logged: str, reported: str
) -> None:
    with small_disk(tmp_path, megabytes=512):
        async with start(tmp_path) as (server, js):
            await js.create_stream("S")
            (directory := tmp_path / "jetstream" / folder).mkdir(exist_ok=True)
            with immutable(directory):
                stored = 0
                while "error" not in (response := await js.publish("S.a", PAYLOAD)):
                    stored = response["seq"]
                await wait_for_health(server, reported)
                await eventually(lambda: logged in server.log_text(), what="a log line")
                assert "Operation not permitted" in server.log_text()
            await wait_for_health(server, "")
            assert (await js.publish("S.a", PAYLOAD))["seq"] == stored + 1


async def test_failed_checkpoint_of_the_meta_state_is_logged_and_repeated(tmp_path: Path) -> None:
    with small_disk(tmp_path, megabytes=512) as disk:
        async with start(disk) as (server, js):
            store = disk / "jetstream"
            with immutable(store / "streams.json"):
                await js.create_stream("KEPT")
                for number in range(CHECKPOINT_ENTRIES):
                    await js.api("STREAM.UPDATE.KEPT", name="KEPT", description=str(number))
                await eventually(lambda: "cannot write a file that its store must have" in server.log_text())
            await eventually(lambda: "KEPT" in (store / "streams.json").read_text())


async def test_clients_stay_connected_while_jetstream_cannot_restart(tmp_path: Path) -> None:
    async with start(tmp_path) as (server, js):
        await js.create_stream("S")
        await js.publish("S.a")
        # The role cannot read a directory in the place of its file, as on a disk that returns errors.
        pid, node_file = server.role_pid("nf-jetstream"), tmp_path / "jetstream" / "node.json"
        os.kill(pid, signal.SIGSTOP)
        node_file.rename(tmp_path / "saved")
        node_file.mkdir()
        os.kill(pid, signal.SIGKILL)
        await eventually(
            lambda: server.log_text().count("[ERR] Can't start JetStream") > FAILED_STARTS_MAX, within_s=30
        )
        await js.client.ping_pong()
        assert (await get(server, "/healthz")).status == 503
        node_file.rmdir()
        (tmp_path / "saved").rename(node_file)
        await wait_for_health(server, "")
        assert (await js.publish("S.a"))["seq"] == 2


async def test_cluster_forms_although_a_node_cannot_record_its_vote_at_first(tmp_path: Path) -> None:
    with small_disk(tmp_path, megabytes=512) as disk:
        cluster = JetStreamCluster(Deployment(ServerKind.NATSFLEET, disk), settings=ClusterSettings())
        try:
            await cluster.start("n1")
            first = cluster.servers["n1"]
            with immutable(cluster.store("n1") / "jetstream" / "node.json"):
                await cluster.start("n2", "n3")
                await eventually(lambda: "cannot write a file that its store must have" in first.log_text())
            await cluster.wait_ready()
            await cluster.wait_for_all_peers()
            assert "Role jetstream_node" not in first.log_text()
        finally:
            cluster.fleet.close()
