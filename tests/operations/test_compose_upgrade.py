"""`rolling-upgrade compose`, and the `docker compose up` that someone runs afterwards."""

import pytest

from natsfleet.shared.telemetry.release import PRODUCT_VERSION as OLD
from tests.operations.compose_project import compose_config
from tests.operations.host import message_count, nats, versions
from tests.operations.workload import LIGHT_RATE, run_under_load

NEW = "9.0.0"
layouts = pytest.mark.parametrize("overrides", [(), ("roles",)], ids=["nodes", "roles"])


def run_with_edge_under_load(project, operation, **options):
    project.up(compose_config(profiles=["edge"]))
    project.up(compose_config())
    run_under_load(operation, **options)


@layouts
def test_upgrade_refuses_a_wrong_shell_and_leaves_up_nothing_to_do(project, overrides):
    url, files = (
        "nats://se$cret@127.0.0.1:4222",
        ["docker-compose.yml", *(f"deploy/compose/{name}.yml" for name in overrides)],
    )
    project.check_out()
    project.environment |= {"NATS_TOKEN": "se$cret", "NATS_HOST": "localhost", "COMPOSE_FILE": ":".join(files)}
    project.up()
    project.add_image("natsfleet:next", PRODUCT_VERSION=NEW)
    nats("stream", "add", "ORDERS", "--subjects=orders", "--replicas=3", "--defaults", server=url)
    nats("publish", "--jetstream", "orders", "kept", server=url)
    for name in ("NATS_TOKEN", "NATS_HOST", *["COMPOSE_FILE"] * bool(overrides)):
        refusal = project.rolling_upgrade(
            "--to=natsfleet:next", fails=True, **{name: "docker-compose.yml" * ("FILE" in name)}
        )
        assert refusal.endswith(f"add --allow-change {name}\n") and "se$" not in refusal, refusal
    assert "has no containers" in project.rolling_upgrade("--apply", fails=True, COMPOSE_PROJECT_NAME="other")
    project.rolling_upgrade("--to=natsfleet:next")
    project.assert_up_changes_nothing()
    assert (versions(), message_count("ORDERS", server=url)) == ([NEW] * 3, 1)
    for command in ("status", "health", "admin check", "admin changes"):
        project.compose("exec", "-T", "n2", "natsfleet", *command.split())
    assert "jetstream_node ready" in project.compose("exec", "-T", "n2", "natsfleet", "status")


@pytest.mark.parametrize("tag", ["natsfleet:next", "natsfleet"])
def test_image_that_rejects_the_configuration_touches_no_node(project, tag):
    def upgrade_then_up():
        project.add_image(tag, PRODUCT_VERSION=NEW, unknown_option="lame_duck_duration")
        before = project.container_ids()
        output = project.rolling_upgrade(f"--to={tag}", fails=True)
        assert "rejects the configuration of n1" in output and 'unknown field "lame_duck_duration"' in output
        assert "No node was touched" in output
        project.up()
        assert (project.container_ids(), versions()) == (before, [OLD] * 3)

    run_with_edge_under_load(project, upgrade_then_up, rate=LIGHT_RATE)


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_image_that_crashes_is_rolled_back(project, node, expect_internal_error):
    expect_internal_error("No module named 'a_missing_dependency'")
    project.add_image("natsfleet:next", PRODUCT_VERSION=NEW, broken_on=node)

    def upgrade_then_up():
        output = project.rolling_upgrade("--to=natsfleet:next", fails=True)
        assert f"{node} did not start" in output and "Role jetstream_node" in output
        assert "All nodes run their previous build again" in output
        project.assert_up_changes_nothing()
        assert versions() == [OLD] * 3

    run_with_edge_under_load(project, upgrade_then_up)


def test_role_that_crashes_in_its_own_container_is_rolled_back(project, expect_internal_error):
    expect_internal_error("No module named 'a_missing_dependency'")
    project.up(compose_config("roles"))
    project.add_image("natsfleet:next", PRODUCT_VERSION=NEW, broken_on="")
    assert "All nodes run their previous build again" in project.rolling_upgrade("--to=natsfleet:next", fails=True)
    project.assert_up_changes_nothing()
    assert versions() == [OLD] * 3
