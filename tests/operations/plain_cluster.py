"""Runs the `make cluster` deployment and an edge site."""

import os
import subprocess
from contextlib import contextmanager

from tests.kit.eventually import eventually_blocking
from tests.kit.internal_errors import minimal_environment
from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import ROLLING_UPGRADE
from tests.operations.host import MONITORS, run, until_healthy
from tests.operations.image import TOOLS

NODE_FLAGS = [f"--node=n{number}.pid=http://127.0.0.1:{port}" for number, port in enumerate(MONITORS, 1)]


@contextmanager
def background(command, log, **environment):
    with log.open("ab") as output:
        process = subprocess.Popen(
            command, env=minimal_environment() | environment, cwd=log.parent, stdout=output, stderr=output
        )
    try:
        yield process
    finally:
        process.terminate()
        process.wait(60)


@contextmanager
def plain_cluster(folder, build, script=REPOSITORY / "deploy/cluster/run"):
    log = folder / "run.log"
    (settings := folder / "local").mkdir(exist_ok=True)
    with background([script, build / "bin/natsfleet", folder, settings], log) as process:
        try:
            eventually_blocking(lambda: "is ready" in log.read_text() or process.poll() is not None)
            assert process.poll() is None
            yield
        except BaseException:
            for path in sorted(folder.glob("*.log")):
                print(f"--- {path.name}\n{path.read_text()[-3000:]}")
            raise


@contextmanager
def edge_site(folder, build, source=REPOSITORY):
    (folder / "edge").symlink_to(source / "deploy/edge")
    listeners = {"CLIENT_LISTEN": "127.0.0.1:4225", "MONITOR_LISTEN": "127.0.0.1:8225"}
    command = [build / "bin/natsfleet", "server", "-c", "edge/edge.conf"]
    with background(command, folder / "edge.log", EDGE_NAME="edge", DATA_DIR="edge-data", **listeners):
        until_healthy([8225])
        run(
            folder / "edge/create-streams",
            PATH=f"{TOOLS}:{os.environ['PATH']}",
            NATS_URL="127.0.0.1:4225",
            HOME=str(folder),
        )
        yield


def roll(folder, *flags, fails=False):
    return run(ROLLING_UPGRADE, "processes", *NODE_FLAGS, *flags, cwd=folder, fails=fails)
