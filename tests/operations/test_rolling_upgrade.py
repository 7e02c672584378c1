"""deploy/rolling-upgrade on real nodes, with fake `systemctl` and `ssh` commands."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from natsfleet.shared.telemetry.release import PRODUCT_VERSION as OLD
from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX
from natsfleet.shared.wire.stored_formats import UPGRADE_PATHS
from natsfleet.tools.upgrade.deployment import Node
from natsfleet.tools.upgrade.processes import Processes
from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.operations.host import (
    MONITORS,
    derived_build,
    fake_program,
    get_page,
    installed_build,
    message_count,
    nats,
    run,
    tcp_server,
    versions,
    write_program,
)
from tests.operations.mqtt_workload import mqtt_workload, script_with_mqtt
from tests.operations.plain_cluster import NODE_FLAGS, ROLLING_UPGRADE, edge_site, plain_cluster, roll
from tests.operations.workload import LIGHT_RATE, Workload

NEW = "9.0.0"
NEW_FORMAT = STORE_FORMAT_MAX + 1


@pytest.fixture
def cluster(host, tmp_path):
    """Outside `make faults`, a stopping node waits one second instead of five before it closes its clients."""
    if not is_long_run():
        (tmp_path / "local").mkdir()
        (tmp_path / "local/grace.conf").write_text('lame_duck_grace_period: "1s"')
    with plain_cluster(tmp_path, installed_build(), script_with_mqtt(REPOSITORY / "deploy/cluster/run", tmp_path)):
        yield tmp_path
    assert versions() == [None] * 3, "ending `make cluster` stops replaced nodes too"


@pytest.fixture
def build(tmp_path):
    return derived_build(tmp_path / "next", PRODUCT_VERSION=NEW, STORE_FORMAT_MAX=NEW_FORMAT)


def add_stream(name, *flags, **options):
    nats("stream", "add", name, f"--subjects={name}", "--defaults", *flags, **options)
    nats("publish", "--jetstream", name, "kept", **options)


def test_script_needs_only_the_standard_library():
    assert "--rollback" in run(sys.executable, "-IS", ROLLING_UPGRADE, "--help")


def test_script_outside_a_checkout_names_the_installed_command(tmp_path):
    [line] = run(sys.executable, "-IS", shutil.copy(ROLLING_UPGRADE, tmp_path), "--help", fails=True).splitlines()
    assert "natsfleet rolling-upgrade" in line


def test_urls_that_need_a_login_are_checked_before_a_node_stops(host, tmp_path):
    def apply(*flags, fails=False):
        return run(ROLLING_UPGRADE, "processes", "--apply", "--restart", *flags, cwd=tmp_path, fails=fails)

    (tmp_path / "local").mkdir()
    (tmp_path / "local/own.conf").write_text("fleet { console { require_login: true }, trust_local_programs: false }")
    with plain_cluster(tmp_path, installed_build()):
        swapped = ("--node=n1.pid=http://127.0.0.1:8223", "--node=n2.pid=http://127.0.0.1:8222")
        assert "http://127.0.0.1:8223 is not the URL of n1.pid" in apply(*swapped, fails=True)
        assert "lame duck" not in (tmp_path / "n1.log").read_text()
        assert "other nodes, which this command leaves alone: n2, n3" in apply(NODE_FLAGS[0], "--dry-run")
        (tmp_path / "local/new.conf").write_text("max_payload: $UNSET")
        assert "the running node's environment" in apply(NODE_FLAGS[0], fails=True)


def test_node_whose_url_fails_over_to_another_is_started_again(cluster):
    def forward(link):
        path = link.recv(4096).split()[1].decode()
        page = own if (own := get_page(8222, path)).status else get_page(8223, path)
        link.sendall(f"HTTP/1.0 {page.status} X\r\n\r\n{page.text}".encode())

    with tcp_server(("127.0.0.1", 8300), forward):
        node = "--node=n1.pid=http://127.0.0.1:8300"
        output = run(ROLLING_UPGRADE, "processes", node, "--apply", "--restart", cwd=cluster, fails=True)
    assert "is another node's URL; n1.pid runs again" in output
    assert get_page(8222, "/healthz").status == 200


def test_j15_upgrade_and_rollback_lose_nothing_under_load(cluster, build):
    def upgrade_and_roll_back():
        print(roll(cluster, "--to", build / "bin/natsfleet"))
        assert versions() == [NEW] * 3
        roll(cluster, "--rollback")
        assert versions() == [OLD] * 3

    load = {} if is_long_run() else {"rate": LIGHT_RATE}
    with edge_site(cluster, installed_build()), mqtt_workload(**load):
        print("longest pauses:", asyncio.run(Workload(**load).run_during(upgrade_and_roll_back)))
    groups = json.loads(get_page(8222, "/ui/data").text)["groups"]
    # The streams are ORDERS, EVENTS_edge, KV_settings, $EDGE_sites, $EDGE_settings, and three for MQTT.
    assert sorted(Counter(group["leader"] for group in groups if group["stream"]).values()) == [2, 3, 3]


def test_dry_run_and_failed_checks_change_nothing(cluster, build):
    upgrade = ("--to", build / "bin/natsfleet")
    add_stream("CACHE", "--storage=memory")
    assert "'$G > CACHE' exists only in this node's memory" in roll(cluster, *upgrade, fails=True)
    add_stream("PAIR", "--replicas=2")
    assert "--allow-r2-pause" in roll(cluster, *upgrade, "--allow-memory-loss", fails=True)
    plan = roll(cluster, *upgrade, "--allow-memory-loss", "--allow-r2-pause", "--dry-run")
    assert "3 nodes would be replaced" in plan and "'$G > CACHE' pauses" in plan
    wrong_url = (ROLLING_UPGRADE, "processes", "--node=n1.pid=http://127.0.0.1:8224", *upgrade)
    assert "is the URL of server 'n3', which is not n1.pid" in run(*wrong_url, cwd=cluster, fails=True)
    earlier = derived_build(cluster / "earlier", PRODUCT_VERSION="1.1.0", STORE_FORMAT_MAX=11) / "bin/natsfleet"
    assert "is release 1.1.0, which is too old. Either upgrade" in roll(cluster, "--to", earlier, fails=True)
    strict = derived_build(cluster / "strict", unknown_option="lame_duck_duration") / "bin/natsfleet"
    assert "rejects the configuration of n1.pid" in roll(cluster, "--to", strict, fails=True)
    assert "no earlier build" in roll(cluster, "--rollback", fails=True)
    assert "not an executable" in roll(cluster, "--to", "missing", fails=True)

    os.kill(int((cluster / "n3.pid").read_text()), signal.SIGKILL)
    refusal = roll(cluster, *upgrade, "--allow-memory-loss", "--allow-r2-pause", fails=True)
    assert "is not healthy" in refusal and "start that node yourself" in refusal
    assert versions() == [OLD, OLD, None]


def test_broken_build_leaves_cluster_serving(cluster, expect_internal_error):
    expect_internal_error("No module named 'a_missing_dependency'")
    add_stream("ORDERS", "--replicas=3")
    broken = derived_build(cluster / "broken", broken_on="")
    output = roll(cluster, "--to", broken / "bin/natsfleet", "--timeout=60", fails=True)
    assert "n1.pid did not start" in output and versions() == [None, OLD, OLD]
    assert "n1.pid is down" in output
    state = (cluster / "rolling-upgrade.json").read_text()
    assert "NODE_NAME" not in state, "no environment is stored"
    keeper = Path(f"/proc/{json.loads(state)['launches']['n1.pid']['keeper']['pid']}/environ")
    assert b"NODE_NAME=n1" in keeper.read_bytes()
    nats("publish", "--jetstream", "ORDERS", "meanwhile", server="127.0.0.1:4223")
    assert "replaced 1 node" in roll(cluster, "--rollback")
    assert (versions(), message_count("ORDERS")) == ([OLD] * 3, 2)


def test_cluster_of_an_older_release_is_refused_by_the_command_and_by_a_node(host, tmp_path):
    earlier = derived_build(tmp_path / "earlier", PRODUCT_VERSION="1.1.0", STORE_FORMAT_MIN=11, STORE_FORMAT_MAX=11)
    program = str(installed_build() / "bin/natsfleet")
    with plain_cluster(tmp_path, earlier):
        refusal = roll(tmp_path, "--to", program, fails=True)
        assert "is release 1.1.0, which is too old" in refusal and UPGRADE_PATHS in refusal
        assert versions() == ["1.1.0"] * 3
        processes, node = Processes({}), Node(str(tmp_path / "n1.pid"), "")
        processes.current_build(node)
        processes.stop(node)
        processes.start(node, program)
        processes.release(node)
        eventually_blocking(lambda: processes.exit_report(node), within_s=30)
        refusal = f"runs a release before 1.2.0, so this node cannot join it. {UPGRADE_PATHS}"
        assert refusal in (tmp_path / "n1.log").read_text()


def test_restarted_node_is_found_although_a_shell_has_written_its_pid_file(host, tmp_path):
    program = str(installed_build() / "bin/natsfleet")
    pid_file = tmp_path / "n1.pid"
    processes = Processes({})
    node = Node(str(pid_file), "")
    with subprocess.Popen([program, "server", "-a", "127.0.0.1", "-p", "-1"], stderr=subprocess.PIPE) as first:
        assert any(b"Server is ready" in line for line in first.stderr)
        pid_file.write_text(f"{first.pid}\n")
        processes.current_build(node)
        processes.stop(node)
    processes.start(node, program)
    try:
        log = tmp_path / "n1.pid.log"
        eventually_blocking(lambda: "Server is ready" in log.read_text())
        assert f"[{pid_file.read_text()}]" in log.read_text()
    finally:
        processes.stop(node)
        processes.release(node)


def test_upgrade_resumes_and_finalize_blocks_rollback(cluster, build):
    add_stream("ORDERS", "--replicas=3")
    assert f"already uses format {STORE_FORMAT_MAX}" in roll(cluster, "--finalize")
    command = [ROLLING_UPGRADE, "processes", *NODE_FLAGS, "--to", build / "bin/natsfleet"]
    for last_line in ("[1/",), ("safe to stop",), ("starting", "[2/"), ("lame duck",), ("starting",):
        with subprocess.Popen(command, cwd=cluster, stdout=subprocess.PIPE, text=True) as script:
            assert all(any(text in line for line in script.stdout) for text in last_line)
            script.kill()
    assert "before finalizing" in roll(cluster, "--finalize", fails=True)
    assert "replaced 2 nodes" in run(*command, cwd=cluster)
    assert (versions(), message_count("ORDERS")) == ([NEW] * 3, 1)

    assert f"finalized at format {NEW_FORMAT}" in roll(cluster, "--finalize")
    assert f"cannot read format {NEW_FORMAT}" in roll(cluster, "--rollback", fails=True)
    processes, node = Processes({}), Node(str(cluster / "n1.pid"), "")
    processes.current_build(node)
    processes.stop(node)
    processes.start(node, str(installed_build() / "bin/natsfleet"))
    processes.release(node)
    eventually_blocking(lambda: processes.exit_report(node))
    assert f"finalized at format version {NEW_FORMAT}" in (cluster / "n1.log").read_text()


def test_systemd_units_are_replaced_through_their_links(cluster, build):
    processes, units = Processes({}), {unit: Node(str(cluster / f"{unit}.pid"), "") for unit in ("n1", "n2", "n3")}
    for unit, node in units.items():
        (cluster / f"{unit} link").symlink_to(installed_build())
        processes.current_build(node)

    def systemctl(args, _environment):
        node, program = units[args[-1]], f"{cluster}/{args[-1]} link/bin/natsfleet"
        return {
            "stop": lambda: processes.stop(node),
            "start": lambda: processes.start(node, program),
            "show --value --property=ExecStart": lambda: f"{{ path={program} }}",
            "show --value --property=MainPID": lambda: (cluster / f"{args[-1]}.pid").read_text().strip(),
            "show --value --property=ActiveState": lambda: "active",
        }[" ".join(args[:-1])]()

    write_program(cluster / "bin/ssh", '#!/bin/sh\nshift 4\nexec env -i PATH="$PATH" sh -c "$*"\n')
    nodes = [
        f"--node={unit}=http://127.0.0.1:{port}" for unit, port in zip(("n1", "n2", "far:n3"), MONITORS, strict=True)
    ]
    with fake_program(cluster / "bin/systemctl", systemctl) as path:
        upgrade = (ROLLING_UPGRADE, "systemd", *nodes, f"--link={cluster}/{{unit}} link", "--to", build)
        strict = derived_build(cluster / "strict", unknown_option="lame_duck_duration")
        assert "rejects the configuration of n1" in run(*upgrade[:-1], strict, cwd=cluster, PATH=path, fails=True)
        swapped = [
            word.replace("8223", "x").replace("8224", "8223").replace(":x", ":8224") for word in map(str, upgrade)
        ]
        assert "is the URL of server 'n3', which is not n2" in run(*swapped, cwd=cluster, PATH=path, fails=True)
        assert "cannot log in" not in run(*upgrade, cwd=cluster, PATH=path)
        (settings := cluster / "local/own.conf").write_text("max_payload: 4096")
        assert "reloaded 3" in run(*upgrade[:-2], "--apply", cwd=cluster, PATH=path)
        assert "reloaded 3" in run(*upgrade[:-2], "--rollback", cwd=cluster, PATH=path) and not settings.exists()
        for goal in ("--replace-secret", "--retire-secret"):
            assert "reloaded 3" in run(*upgrade[:-2], goal, "system", cwd=cluster, PATH=path)
        nats("server", "ping", "3", "--nkey", cluster / "secrets/system.nk")
    for node in units.values():
        processes.release(node)
    assert versions() == [NEW] * 3
