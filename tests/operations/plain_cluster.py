"""Runs the `make cluster` deployment and an edge site."""

import json
import re
import subprocess
from contextlib import contextmanager

from tests.kit.eventually import eventually_blocking
from tests.kit.internal_errors import minimal_environment
from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import ROLLING_UPGRADE
from tests.operations.host import MONITORS, get_page, nats, run, until_healthy

LEAFNODE_ADDRESSES = [f"127.0.0.1:{port}" for port in (7422, 7423, 7424)]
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
def edge_site(folder, build):
    """Enrol the site `edge` at the cluster in `folder`, and run it on the ports 4225 and 8225."""
    program, node = build / "bin/natsfleet", (folder / "n1.pid").read_text().strip()
    added = run(program, "edge", "add", "edge", f"--hub={','.join(LEAFNODE_ADDRESSES)}", NATSFLEET_LOCAL_NODE=node)
    [token] = re.findall(r"natsfleet edge join (\S+)", added)
    command = [program, "edge", "join", token, "--dir=edge-data", "--", "-p", "4225", "-m", "8225"]
    with background(command, folder / "edge.log"):
        until_healthy([8225])
        yield


@contextmanager
def leafnode_site(folder, build, login):
    """Run the site `edge` with a leafnode user's USER:PASSWORD, on the same ports, and give the hub a copy of its stream."""
    urls = json.dumps([f"tls://{login}@{address}" for address in LEAFNODE_ADDRESSES])
    (folder / "edge.conf").write_text(f"""
        server_name: edge, listen: "127.0.0.1:4225", http: "127.0.0.1:8225"
        jetstream {{ store_dir: edge-data, domain: edge }}
        leafnodes {{ remotes: [{{ urls: {urls}, tls {{ ca_file: "secrets/ca.pem", timeout: 5 }} }}] }}
    """)
    source = {"name": "EVENTS", "external": {"api": "$JS.edge.API"}}
    (folder / "copy.json").write_text(json.dumps({"name": "EVENTS_edge", "num_replicas": 3, "sources": [source]}))
    with background([build / "bin/natsfleet", "server", "-c", "edge.conf"], folder / "edge.log"):
        until_healthy([8225])
        eventually_blocking(lambda: json.loads(get_page(8225, "/leafz").text)["leafnodes"])
        nats("stream", "add", "EVENTS", "--subjects=events.edge.>", "--defaults", server="127.0.0.1:4225")
        nats("stream", "add", f"--config={folder / 'copy.json'}")
        yield


def roll(folder, *flags, fails=False):
    return run(ROLLING_UPGRADE, "processes", *NODE_FLAGS, *flags, cwd=folder, fails=fails)
