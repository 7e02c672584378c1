"""A running cluster whose routes have no password gets that of deploy/configs/cluster.conf, one node at a time."""

import re
import signal
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.kit.servers import REPOSITORY
from tests.operations.host import MONITORS, until_healthy
from tests.operations.plain_cluster import background
from tests.operations.workload import LIGHT_RATE, run_under_load

BUILD = Path(sys.prefix)
SHIPPED = REPOSITORY / "deploy/configs"
SECRETS = {"NATS_TOKEN": "clients", "NATS_ROUTE_PASSWORD": "routes"}


def start_node(folder, number, *, build, configs):
    """Run a node with these configurations, moved to ports and a directory of its own."""
    (own := folder / f"n{number}").mkdir(exist_ok=True)
    for name in ("service.conf", "cluster.conf"):
        text = (configs / name).read_text().replace("/var/lib/natsfleet", str(own)).replace('"5s"', '"100ms"')
        text = re.sub(r"0\.0\.0\.0:(\d+)", lambda found: f"127.0.0.1:{int(found[1]) + number - 1}", text)
        (own / name).write_text(re.sub(r"//n(\d):6222", lambda found: f"//127.0.0.1:{6221 + int(found[1])}", text))
    command = [build / "bin/natsfleet", "server", "-c", "cluster.conf"]
    return background(command, own / "node.log", NODE_NAME=f"n{number}", **SECRETS)


def admits_route_without_password(number):
    with socket.create_connection(("127.0.0.1", 6221 + number), 30) as link, link.makefile("rb") as lines:
        lines.readline()
        link.sendall(b'CONNECT {"cluster": "fleet"}\r\nPING\r\n')
        return lines.readline() == b"PONG\r\n"


def add_route_password(folder, *, build, configs):
    """Replace each node of a cluster of that build and those configurations, under load."""

    def replace_nodes():
        for number, process in nodes.items():
            assert admits_route_without_password(number)
            process.send_signal(signal.SIGUSR2)
            assert process.wait(60) == 0
            stack.enter_context(start_node(folder, number, build=BUILD, configs=SHIPPED))
            until_healthy(MONITORS)
            assert not admits_route_without_password(number)

    with ExitStack() as stack:
        nodes = {
            each: stack.enter_context(start_node(folder, each, build=build, configs=configs)) for each in (1, 2, 3)
        }
        until_healthy(MONITORS)
        run_under_load(replace_nodes, has_edge=False, rate=LIGHT_RATE, token=SECRETS["NATS_TOKEN"])


def test_running_cluster_gets_its_route_password(host, tmp_path):
    for name in ("service.conf", "cluster.conf"):
        (tmp_path / name).write_text(re.sub(r"authorization \{ user: route.*", "", (SHIPPED / name).read_text()))
    add_route_password(tmp_path, build=BUILD, configs=tmp_path)
