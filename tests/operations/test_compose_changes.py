"""`rolling-upgrade compose --apply`: changed definitions, settings and secrets, and their rollback."""

import itertools
import json
import re
import shutil
from contextlib import contextmanager

import pytest

from tests.kit.eventually import eventually_blocking
from tests.operations.host import MONITORS, fake_program, get_page, message_count, nats, until_healthy, write_program
from tests.operations.workload import run_under_load

NODES = ("n1", "n2", "n3")
ROLES = "docker-compose.yml:deploy/compose/roles.yml"
OTHER_ROUTE_PASSWORD = "cluster { authorization { password: other } }"
OTHER_ROUTE_USER = "cluster { authorization { user: other } }"


def override(project, names=NODES, **options):
    (project.folder / "docker-compose.override.yml").write_text(json.dumps({"services": dict.fromkeys(names, options)}))


def read_varz(field):
    return [json.loads(get_page(port, "/varz").text).get(field) for port in MONITORS]


def list_files_with(project, secret):
    return [path.name for path in project.folder.glob("*") if path.is_file() and secret in path.read_text()]


@pytest.fixture
def checkout(project):
    project.check_out()
    return project


@pytest.mark.parametrize("layout", ["nodes", "roles"])
def test_changed_definition_is_rolled_out_and_back(checkout, layout):
    project, names = checkout, [f"{node}-router" for node in NODES] if layout == "roles" else NODES
    dotenv = "NATS_TOKEN=t0ken\n" + f"COMPOSE_FILE={ROLES}:docker-compose.override.yml" * (layout == "roles")
    (project.folder / ".env").write_text(dotenv)
    (project.folder / "extra").mkdir()
    override(project, names, mem_limit="700m", environment={"CHANGED": "fir$$t", "GONE": "x"})
    project.up()

    def describe():
        script = (
            'echo "$CHANGED $GONE $ADDED" $(ls -d /extra) $(cat /sys/fs/cgroup/memory{.max,/memory.limit_in_bytes})'
        )
        return {project.containers[name].execute("bash", "-c", script).stdout.strip() for name in names}

    def change_and_roll_back():
        before = describe()
        override(
            project, names, mem_limit="1g", environment={"CHANGED": "2nd", "ADDED": "3rd"}, volumes=["./extra:/extra"]
        )
        print(output := project.rolling_upgrade("--to=natsfleet"))
        for line in ("variable CHANGED: changed", "variable GONE: removed", "/extra: added", "734003200 -> 1073741824"):
            assert output.count(line) == 3
        assert not any(text in output for text in ("fir$", "2nd", "t0ken", "may not restore"))
        assert describe() == {"2nd  3rd /extra 1073741824"} and list_files_with(project, "fir$") == []
        project.assert_up_changes_nothing()
        print(project.rolling_upgrade("--rollback"))
        assert describe() == before == {"fir$t x  734003200"} and list_files_with(project, "t0ken") == [".env"]
        project.assert_up_changes_nothing()
        override(project, names, mem_limit="700m", environment={"CHANGED": "fir$$t", "GONE": "x"})
        assert "replaced 0 nodes" in project.rolling_upgrade("--apply")
        assert (project.folder / ".env").read_text().strip() == dotenv.strip()

    run_under_load(change_and_roll_back, has_edge=False, token="t0ken")


def test_rejected_change_stops_no_node(checkout):
    project, settings = checkout, checkout.folder / "local/own.conf"
    settings.write_text("authorization { users: [{ user: app, password: pw }] }")
    project.up()
    before = project.container_ids(), read_varz("config_digest")
    (project.folder / "local/n3").mkdir()
    (last := project.folder / "local/n3/own.conf").write_text("max_pending: 128MB\nmax_paylod: 1")
    assert 'n3 rejects its configuration: local/n3/own.conf:2:1: unknown field "max_paylod"' in project.rolling_upgrade(
        "--apply", fails=True
    )
    login = {"server": "app:pw@127.0.0.1:4222"}
    nats("stream", "add", "ORDERS", "--subjects=orders", "--replicas=3", "--defaults", **login)
    nats("publish", "--jetstream", "orders", "x" * 2000, **login)
    last.write_text(f'jetstream {{ store_dir: "/tmp", max_file_store: 1KB }}, port: 4333\n{OTHER_ROUTE_PASSWORD}')
    refused = re.findall(r"--allow-change (\w+)", project.rolling_upgrade("--apply", fails=True))
    assert refused == ["store_dir", "route_login", "ports", "max_file_store"]
    last.unlink()
    settings.rename(away := project.folder / "away")
    assert "clients could connect without credentials" in project.rolling_upgrade("--apply", fails=True)
    away.rename(settings)
    override(project, ports=["4222:4222"], volumes=["./elsewhere:/var/lib/natsfleet"])
    assert "--allow-change volumes --allow-change ports" in project.rolling_upgrade("--apply", fails=True)
    override(project, ["n3"], mem_limit="1m")
    output = project.rolling_upgrade("--apply", fails=True)
    assert "Minimum memory limit" in output and "No node was touched" in output
    project.up()
    assert (project.container_ids(), read_varz("config_digest")) == before


def test_settings_are_reloaded_or_restarted_and_rolled_back(checkout):
    project, settings = checkout, checkout.folder / "local/own.conf"
    settings.write_text("max_payload: 2MB")
    project.up()

    def change_and_roll_back():
        before = project.container_ids()
        settings.write_text("max_payload: 3MB")
        assert "(max_payload); a reload applies that" in project.rolling_upgrade("--apply")
        assert read_varz("max_payload") == [3 << 20] * 3
        project.rolling_upgrade("--rollback")
        assert (read_varz("max_payload"), project.container_ids()) == ([2 << 20] * 3, before)
        assert settings.with_suffix(".conf.rejected").read_text() == "max_payload: 3MB"

        settings.write_text("max_payload: 2MB, max_pending: 32MB")
        assert "replaced 3 nodes" in project.rolling_upgrade("--apply")
        assert read_varz("max_pending") == [32 << 20] * 3
        assert "replaced 3 nodes" in project.rolling_upgrade("--rollback")
        assert (read_varz("max_pending"), settings.read_text()) == ([64 << 20] * 3, "max_payload: 2MB")
        project.assert_up_changes_nothing()

    run_under_load(change_and_roll_back, has_edge=False)


def test_settings_with_which_a_node_does_not_start_are_rolled_back(checkout):
    project = checkout
    project.up()

    def fail():
        (project.folder / "local/n2").mkdir()
        (project.folder / "local/n2/own.conf").write_text('websocket { listen: "192.0.2.1:8080", no_tls: true }')
        override(project, mem_limit="1g")
        output = project.rolling_upgrade("--apply", fails=True)
        assert "n2 did not start" in output and "All nodes run their previous build again" in output
        assert [path.name for path in (project.folder / "local/n2").iterdir()] == ["own.conf.rejected"]
        project.assert_up_changes_nothing()

    run_under_load(fail, has_edge=False)


def until_split():
    eventually_blocking(lambda: any(get_page(port, "/healthz").status != 200 for port in MONITORS), what="the split")


@contextmanager
def after_each_reload(project, action):
    """Yield a PATH on which `docker` calls `action` before it returns from a node's reload."""
    docker, folder = shutil.which("docker", path=project.environment.get("PATH")), project.folder / "wrapper"
    script = f'#!/bin/sh\n"{docker}" "$@" || exit\ncase "$*" in *admin*reload*) after-reload >/dev/null ;; esac\n'
    write_program(folder / "docker", script)
    with fake_program(folder / "after-reload", lambda *_: action()) as path:
        yield path


def test_reload_that_splits_the_cluster_is_rolled_back(checkout):
    project, settings = checkout, checkout.folder / "local/own.conf"
    settings.write_text("max_payload: 2MB")
    project.up()
    before, reloads = project.container_ids(), itertools.count(1)

    def let_nodes_notice():
        """Without this, the command may end before any node has missed its peers."""
        if next(reloads) == len(NODES) and settings.read_text() == OTHER_ROUTE_USER:
            until_split()

    settings.write_text(OTHER_ROUTE_USER)
    with after_each_reload(project, let_nodes_notice) as path:
        output = project.rolling_upgrade("--apply", "--allow-change=route_login", "--timeout=20", fails=True, PATH=path)
    assert "not healthy after the reload" in output and "All nodes run their previous build again" in output
    assert (settings.read_text(), project.container_ids()) == ("max_payload: 2MB", before)
    assert settings.with_suffix(".conf.rejected").stat().st_mode == settings.stat().st_mode
    until_healthy()


def test_rollback_heals_a_cluster_that_has_split_since_the_change(checkout):
    project, settings = checkout, checkout.folder / "local/own.conf"
    settings.write_text("max_payload: 2MB")
    project.up()
    before = project.container_ids()
    settings.write_text("max_payload: 3MB")
    project.rolling_upgrade("--apply")
    settings.write_text(OTHER_ROUTE_USER)
    for name in NODES:
        project.compose("exec", "-T", name, "natsfleet", "admin", "reload")
    until_split()
    project.rolling_upgrade("--rollback")
    until_healthy()
    assert (settings.read_text(), project.container_ids()) == ("max_payload: 2MB", before)


def test_nodes_move_into_one_container_per_role_and_back(checkout):
    project = checkout
    project.up()

    def split_and_roll_back():
        (project.folder / ".env").write_text(f"COMPOSE_FILE={ROLES}\n")
        project.rolling_upgrade("--apply")
        assert len(project.containers) == 13
        project.assert_up_changes_nothing()
        project.rolling_upgrade("--rollback")
        assert len(project.containers) == 4
        project.assert_up_changes_nothing()

    run_under_load(split_and_roll_back, has_edge=False)


def test_encryption_is_turned_on_for_good_and_the_store_command_finds_the_key(checkout):
    project = checkout
    project.up()
    nats("stream", "add", "ORDERS", "--subjects=orders", "--replicas=3", "--defaults")
    nats("publish", "--jetstream", "orders", "kept")
    (project.folder / "local/key.conf").write_text("jetstream { key: $JS_KEY }")
    override(project, environment={"JS_KEY": "${JS_KEY:-}"})
    project.environment["JS_KEY"] = "first-key"
    assert "no rollback" in project.rolling_upgrade("--apply")
    assert "new encryption key" in project.rolling_upgrade("--rollback", fails=True)
    assert "--allow-change JS_KEY" in project.rolling_upgrade("--apply", fails=True, JS_KEY="")
    assert "--allow-change encryption" in project.rolling_upgrade("--apply", fails=True, JS_KEY="mistyped")
    assert message_count("ORDERS") == 1
    assert "Stop that node" in project.compose("exec", "-T", "n1", "natsfleet", "store", "inspect", fails=True)
    project.stop("n1")
    assert "ORDERS" in project.compose("run", "--rm", "--no-deps", "-T", "n1", "natsfleet", "store", "inspect")


@pytest.mark.parametrize("name", ["route", "system"])
def test_secret_is_replaced_rolled_back_and_retired(checkout, name):
    project = checkout
    project.environment["COMPOSE_PROFILES"] = "edge"
    project.up()
    file = project.volume("secrets") / ("system.nk" if name == "system" else f"{name}.password")
    first = file.read_text().strip()

    def is_accepted(value):
        if name == "route":
            login = json.dumps({"user": "route", "pass": value, "cluster": "fleet"})
            script = 'exec 3<>/dev/tcp/n2/6222; printf "CONNECT $0\\r\\n" >&3; timeout 1 cat <&3'
            return "Authorization Violation" not in project.containers["n1"].execute("bash", "-c", script, login).stdout
        command = ("natsfleet", "admin", "check", "n2", "--nkey", value)
        return project.containers["n1"].execute(*command).returncode == 0

    def replace():
        project.rolling_upgrade(f"--replace-secret={name}")
        assert file.read_text().strip() != first and is_accepted(file.read_text().strip()) and is_accepted(first)
        assert "--retire-secret first" in project.rolling_upgrade(f"--replace-secret={name}", fails=True)
        project.rolling_upgrade("--rollback")
        assert file.read_text().strip() == first
        project.rolling_upgrade(f"--replace-secret={name}")
        project.rolling_upgrade(f"--retire-secret={name}")
        assert is_accepted(file.read_text().strip()) and not is_accepted(first)
        assert "cannot be undone" in project.rolling_upgrade("--rollback", fails=True)
        assert list_files_with(project, file.read_text().strip()) == []
        project.assert_up_changes_nothing()
        assert "replaced 0 nodes." in project.rolling_upgrade("--apply")

    run_under_load(replace)
