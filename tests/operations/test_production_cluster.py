"""Runs the files and the commands of docs/howto/production-cluster.md, except those that install a service."""

import os
import re
from contextlib import ExitStack

from natsfleet.tools.probe import probe
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY, find_natsfleet
from tests.kit.tools import find_tool
from tests.operations.host import run
from tests.operations.plain_cluster import background

PAGE = (REPOSITORY / "docs/howto/production-cluster.md").read_text()
HOSTS = {"n1": "127.0.0.11", "n2": "127.0.0.12", "n3": "127.0.0.13"}


def read_blocks(step, language, folder):
    """Return a step's blocks, with a loopback address for each machine, and `folder` for the system's directories."""
    section = PAGE.split(f"\n## {step}. ")[1].split("\n## ")[0].replace("DNS:", "IP:")
    for name, address in HOSTS.items():
        section = section.replace(f"{name}.example.com", address)
    section = section.replace("/opt/natsfleet/bin/natsfleet", str(find_natsfleet()))
    section = re.sub("/etc/(natsfleet|prometheus)", f"{folder}/node", section)
    section = section.replace("/var/backups", str(folder))
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


def start_node(name, folder, secrets):
    [text] = read_blocks(3, "text", folder)
    config = folder / f"{name}.conf"
    config.write_text(text.replace("0.0.0.0", HOSTS[name]).replace("/var/lib/natsfleet", str(folder / name)))
    variables = {"NODE_NAME": name, "NODE_ADDRESS": f"{HOSTS[name]}:4222", "TMPDIR": str(folder)}
    return background([find_natsfleet(), "server", "-c", config], folder / f"{name}.log", **secrets, **variables)


def test_cluster_stores_a_message_and_backs_it_up(host, tmp_path):
    def shell(script, **variables):
        path = f"{os.path.dirname(find_natsfleet())}:{os.path.dirname(find_tool('nats'))}:{os.environ['PATH']}"
        return run(
            "bash", "-ec", script, cwd=tmp_path, PATH=path, HOME=str(tmp_path), TMPDIR=str(tmp_path), **variables
        )

    def fetch_status(address, page, token=""):
        return probe(f"https://{address}:8222{page}", ca=str(tmp_path / "node/ca.pem"), token=token).status

    (tmp_path / "node").mkdir()
    shell(read_blocks(2, "sh", tmp_path)[0])
    secrets = dict(line.split("=") for line in (tmp_path / "node/environment").read_text().splitlines())
    with ExitStack() as nodes:
        for name in HOSTS:
            nodes.enter_context(start_node(name, tmp_path, secrets))
        eventually_blocking(lambda: all(fetch_status(address, "/healthz") == 200 for address in HOSTS.values()))
        status, publish = read_blocks(5, "sh", tmp_path)
        eventually_blocking(lambda: re.search("problems +none", shell(status)))
        assert "Stored in Stream: ORDERS Sequence: 1" in shell(publish)
        assert "1 message" in shell(read_blocks(6, "sh", tmp_path)[0], NATSFLEET_LOCAL_NODE="n1")
        assert fetch_status(HOSTS["n1"], "/metrics") == 401
        assert fetch_status(HOSTS["n1"], "/metrics", secrets["NATS_SCRAPE_TOKEN"]) == 200

    (tmp_path / "prometheus.yml").write_text(read_blocks(7, "yaml", tmp_path)[0])
    (tmp_path / "node/alerts.yml").symlink_to(REPOSITORY / "deploy/prometheus/alerts.yml")
    (tmp_path / "node/natsfleet-token").write_text(secrets["NATS_SCRAPE_TOKEN"])
    assert "SUCCESS" in run(find_tool("promtool"), "check", "config", tmp_path / "prometheus.yml")
