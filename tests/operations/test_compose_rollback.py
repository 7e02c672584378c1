"""What `rolling-upgrade compose` keeps for a rollback, and what it does when the running image is gone."""

import json

from tests.operations.host import get_page


def set_variable(project, value):
    override = {"services": {"n1": {"environment": {"OWN": value}}}}
    (project.folder / "docker-compose.override.yml").write_text(json.dumps(override))


def test_previous_definitions_are_kept_only_in_the_nodes_volume(single_node):
    project = single_node
    project.environment["NATS_TOKEN"] = "t0ken"
    set_variable(project, "fir$$t")
    project.up()
    set_variable(project, "second")
    project.rolling_upgrade("--apply")
    assert project.run("docker", "ps", "--all", "--quiet").split() == [project.container_ids()["n1"][:12]]
    [kept] = [path for path in project.volume("n1").iterdir() if path.is_file() and "t0ken" in path.read_text()]
    assert kept.stat().st_mode & 0o077 == 0
    kept.write_text((text := kept.read_text()).replace("t0ken", "other"))
    assert "have been changed" in project.rolling_upgrade("--rollback", fails=True)
    kept.write_text(text)
    project.rolling_upgrade("--rollback")
    assert project.containers["n1"].execute("printenv", "OWN").stdout == "fir$t\n"
    set_variable(project, "fir$$t")
    (project.folder / "local/own.conf").write_text("max_payload: 2MB")
    project.rolling_upgrade("--apply")
    assert not kept.exists()


def test_node_whose_image_is_gone_is_reloaded_but_replaced_only_on_request(single_node):
    project, settings = single_node, single_node.folder / "local/own.conf"
    project.up()
    before = project.container_ids()
    project.remove_image("natsfleet")
    project.add_image("natsfleet", PRODUCT_VERSION="9.0.0")
    settings.write_text("max_payload: 2MB")
    assert "reloaded 1" in project.rolling_upgrade("--apply")
    settings.write_text("max_pending: 128MB")
    assert "no longer exists" in project.rolling_upgrade("--apply", fails=True)
    set_variable(project, "new")
    assert "add --allow-change rollback" in project.rolling_upgrade("--to=natsfleet", fails=True)
    assert project.container_ids() == before
    project.rolling_upgrade("--to=natsfleet", "--allow-change=rollback")
    assert 'version="9.0.0"' in get_page(8222, "/metrics").text
    assert "no longer exists" in project.rolling_upgrade("--rollback", fails=True)
    project.assert_up_changes_nothing()
