"""Who may read a monitoring port that needs a login: the node's tools, its user's scripts, and nobody's forwarder."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kit.monitoring import get
from tests.kit.tools import find_tool

NATSFLEET = Path(sys.executable).with_name("natsfleet")
DISTRUSTFUL = "fleet { console { require_login: true } }\n"
TRUSTFUL = DISTRUSTFUL + "fleet { trust_local_programs: true }\n"


def fetch_status(server, *flags, **options):
    url = f"http://127.0.0.1:{server.monitor_port}/varz"
    command = [find_tool("curl"), "--silent", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}", *flags, url]
    return int(subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=30, **options).stdout)


def run_tool(*arguments, **variables):
    environment = os.environ | variables
    return subprocess.run([NATSFLEET, *arguments], env=environment, capture_output=True, text=True, timeout=30)


@pytest.mark.parametrize("is_abstract", [False, True])
def test_process_that_has_accepted_a_unix_socket_is_not_local(fleet, is_abstract):
    fleet.start("n1", TRUSTFUL, monitoring=True)
    address = "\0" * is_abstract + str(fleet.folder / "s")
    with socket.create_server(address, family=socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as visitor:
        visitor.connect(address)
        with listener.accept()[0] as accepted:
            assert fetch_status(fleet["n1"], stdin=accepted) == 401
            assert fetch_status(fleet["n1"], stdin=visitor) == 200, "a script may have connected, as to the journal"


def test_tools_need_no_trust_in_local_programs(fleet):
    fleet.start("n1", f'{DISTRUSTFUL}fleet {{ data_dir: "{fleet.folder}/n1" }}', monitoring=True)
    server = fleet["n1"]
    key_file = fleet.folder / "n1/run/supervisor.maintenance"
    key = json.loads(key_file.read_text())
    assert key_file.stat().st_mode & 0o077 == 0
    assert fetch_status(server) == 401
    for token, status in (("", 401), ("é", 401), (key["token"], 401), (key["monitor_token"], 200)):
        assert fetch_status(server, "--header", f"Authorization: Bearer {token}") == status
    for arguments in (["--page", "/varz"], [f"http://127.0.0.1:{server.monitor_port}/varz"]):
        result = run_tool("health", *arguments, NATSFLEET_LOCAL_NODE=str(key["pid"]))
        assert json.loads(result.stdout)["server_name"] == "n1"
    page = run_tool("health", "--json", "--page", "/connz?user=Ä b", NATSFLEET_LOCAL_NODE=str(key["pid"]))
    assert json.loads(json.loads(page.stdout)["page"])["connections"] == []
    assert "401" not in run_tool("status", fleet.folder / "n1").stdout.partition("problems")[2]


def test_scrape_token_reads_the_endpoints_and_is_never_logged(fleet):
    config = DISTRUSTFUL + "fleet { console { scrape_token: k7Qx2LmP } }"
    fleet.start("n1", config, monitoring=True)
    for token, status in (("", 401), ("k7Qx2Lm", 401), ("k7Qx2LmP", 200)):
        assert fetch_status(fleet["n1"], "--header", f"Authorization: Bearer {token}") == status
    assert "k7Qx2LmP" not in fleet["n1"].log_text()


def test_page_of_a_node_without_a_monitoring_port_is_an_error(fleet):
    fleet.start("n1", f'fleet {{ data_dir: "{fleet.folder}/n1" }}')
    fleet["n1"].wait_ready()
    pid = json.loads((fleet.folder / "n1/run/supervisor.maintenance").read_text())["pid"]
    result = run_tool("health", "--page", "/varz", NATSFLEET_LOCAL_NODE=str(pid))
    assert result.returncode == 1 and "n1 names no monitoring port" in result.stdout


async def test_loopback_scraper_is_told_that_it_does_not_count(fleet):
    fleet.start("n1", DISTRUSTFUL + 'fleet { console { scrapers: "127.0.0.1" } }', monitoring=True)
    page = await get(fleet["n1"], "/metrics")
    assert page.status == 401 and "loopback does not count" in page.text
    assert "loopback does not count" in fleet["n1"].log_text()
