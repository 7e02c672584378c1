"""docker-compose.yml with its profiles and override files."""

import asyncio
import json
import re

import httpx
import nats as nats_py
import pytest

from tests.kit.eventually import eventually, eventually_blocking
from tests.kit.tools import find_tool
from tests.operations.compose_project import compose_config
from tests.operations.host import get_page, installed_build, message_count, nats, run, until_healthy
from tests.operations.plain_cluster import background

ADD_ORDERS = ("stream", "add", "ORDERS", "--subjects=orders", "--replicas=3", "--defaults")
NODES = ("n1", "n2", "n3")


def public_ports(config):
    ports = (port for service in config["services"].values() for port in service.get("ports", ()))
    return {int(port["published"]) for port in ports if port.get("host_ip") != "127.0.0.1"}


@pytest.mark.parametrize("overrides", ["", "operator", "roles", "operator roles roles-operator", "mqtt"])
@pytest.mark.parametrize("profiles", ["", "edge", "monitoring", "edge monitoring"])
def test_empty_environment_publishes_on_loopback_only(overrides, profiles):
    config = compose_config(*overrides.split(), profiles=profiles.split())
    assert config["services"]["n1"]["ports"] and public_ports(config) == set()


def test_token_opens_only_the_authenticated_ports():
    assert public_ports(compose_config(profiles=["*"], NATS_TOKEN="secret")) == {4222, 4223, 4224, 7422, 7423, 7424}
    assert public_ports(compose_config(NATS_TOKEN="")) == set()


def test_edge_profile_needs_no_other_image():
    assert {each["image"] for each in compose_config(profiles=["edge"])["services"].values()} == {"natsfleet"}


def test_plain_cluster_fails_over_and_is_unhealthy_without_quorum(project):
    project.up(compose_config())
    nats(*ADD_ORDERS)
    system = ("--nkey", project.volume("secrets") / "system.nk")
    assert len(json.loads(nats("server", "list", "3", "--json", *system))) == 3
    assert "OK" in nats("server", "check", "meta", "--expect=3", "--lag-critical=9", "--seen-critical=5s", *system)
    seed = (project.volume("secrets") / "system.nk").read_text()
    [(console, code)] = re.findall(r"open (\S+)#link=(\S+)", project.containers["n2"].logs())
    link = httpx.post(f"{console}/link", json={"code": code}, trust_env=False).json()
    assert (console, link["needs_credentials"]) == ("http://localhost:8223/ui", False)
    bodies = {}, {"proof": link["proof"]}, {"creds": seed}
    logins = [httpx.post(f"{console}/login", json=body, trust_env=False) for body in bodies]
    assert [login.json().get("account") for login in logins] == [None, "$G", "$SYS"], [login.text for login in logins]
    route = "exec 3<>/dev/tcp/n2/6222; printf 'CONNECT {}\\r\\n' >&3; timeout 10 cat <&3"
    assert "Authorization Violation" in project.containers["n1"].execute("bash", "-c", route).stdout

    async def fail_over():
        client = await nats_py.connect("127.0.0.1:4222", reconnect_time_wait=0.1)
        assert {url.netloc for url in client.servers} == {f"127.0.0.1:{port}" for port in (4222, 4223, 4224)}
        await asyncio.to_thread(project.stop, "n1")

        async def has_moved():
            return client.is_connected and client.connected_url.port != 4222

        await eventually(has_moved, within_s=20)
        assert (await client.jetstream().publish("orders", b"1")).seq == 1
        await client.close()

    asyncio.run(fail_over())
    assert "lame duck mode" in project.containers["n1"].logs()
    project.kill("n2")
    eventually_blocking(lambda: not project.containers["n3"].is_healthy())

    seed = system[1].read_text()
    project.down()
    project.up(compose_config())
    assert (message_count("ORDERS"), system[1].read_text()) == (1, seed)


def test_legacy_compose_token_and_volumes_still_work(project):
    before, url = compose_config(NATS_TOKEN="secret"), "nats://secret@127.0.0.1:4222"
    for name in NODES:
        before["services"][name] |= {
            "command": ["-c", "/etc/natsfleet/cluster.conf"],
            "environment": {"NODE_NAME": name, "NATS_TOKEN": "secret", "NATS_ROUTE_PASSWORD": "routes"},
        }
    project.up(before)
    nats(*ADD_ORDERS, server=url)
    nats("publish", "--jetstream", "orders", "kept", server=url)
    project.stop(*NODES)

    project.up(compose_config(profiles=["edge"], NATS_TOKEN="secret"))
    assert message_count("ORDERS", server=url) == 1
    for port in (4222, 4225):
        assert "Authorization Violation" in nats("stream", "ls", server=f"127.0.0.1:{port}", fails=True)
    assert project.containers["n1"].execute("natsfleet", "admin", "check", "n2").returncode == 0
    nats("publish", "--jetstream", "events.edge.door", "open", server="nats://secret@127.0.0.1:4225")
    eventually_blocking(lambda: message_count("EVENTS_edge", server=url) == 1)
    key = (project.volume("edge") / "site.nk").read_text()
    project.assert_up_changes_nothing()
    project.until_completed("edge-enrol")
    assert (project.volume("edge") / "site.nk").read_text() == key, "a later `up` does not enrol the site again"


@pytest.mark.parametrize("token", ["", "secret"])
def test_mqtt_device_reports_to_the_hub_and_keeps_its_session(project, token):
    project.up(compose_config("mqtt", profiles=["edge"], NATS_TOKEN=token))
    hub = f"nats://{token}@127.0.0.1:4222" if token else "127.0.0.1:4222"
    eventually_blocking(lambda: message_count("EVENTS_edge", server=hub) > 0, within_s=30)

    def mosquitto(program, topic, *arguments):
        credentials = ("-u", "test", "-P", token) if token else ()
        return run(find_tool(program), "-h", "127.0.0.1", *credentials, "-q", "1", "-t", topic, *arguments).strip()

    def has_status(status):
        return mosquitto("mosquitto_sub", "sites/edge/device1/status", "-C", "1", "-W", "10") == status

    def has_printed(line):
        return line in project.containers["edge-device"].logs()

    def receives_from_hub():
        nats("publish", "sites.edge.device1.commands.led", "on", server=hub)
        return has_printed("sites/edge/device1/commands/led on")

    assert has_status("online")
    eventually_blocking(receives_from_hub)
    project.stop("edge-device")
    eventually_blocking(lambda: has_status("offline"))
    mosquitto("mosquitto_pub", "sites/edge/device1/commands/led", "-m", "off")
    project.start("edge-device")
    eventually_blocking(lambda: has_printed("sites/edge/device1/commands/led off"))


@pytest.mark.parametrize(
    ("overrides", "token", "node"),
    [("", "secret", "n1"), ("operator", "", "n2"), ("operator roles roles-operator", "", "n3-router")],
)
def test_site_is_enrolled_and_revoked(project, tmp_path, overrides, token, node):
    project.up(compose_config(*overrides.split(), NATS_TOKEN=token))
    login = ("--creds", project.volume("secrets") / "app.creds") if overrides else ("--user", token)
    added = project.containers[node].execute("natsfleet", "edge", "add", "store7")
    assert added.returncode == 0, added.stderr
    command, log = [installed_build() / "bin/natsfleet", *added.stdout.split()[1:]], tmp_path / "site.log"
    with background([*command, "--", "-p", "4225", "-m", "8225"], log):
        until_healthy([8225])
        nats("publish", "--jetstream", "events.store7.door", "open", server="127.0.0.1:4225")
        nats("kv", "put", "settings", "colour", "blue", *login)
        eventually_blocking(lambda: message_count("EVENTS_store7", *login) == 1)
        eventually_blocking(lambda: message_count("KV_settings", server="127.0.0.1:4225") == 1)
        assert nats("kv", "get", "settings", "colour", "--raw", server="127.0.0.1:4225").strip() == "blue"
        assert project.containers[node].execute("natsfleet", "edge", "revoke", "store7").returncode == 0
        eventually_blocking(lambda: "the site has been revoked" in log.read_text())


def test_each_role_restarts_in_its_own_container(project):
    project.up(compose_config("roles"))
    nats(*ADD_ORDERS)
    for count, role in enumerate(("n1-jetstream", "n1-monitor", "n1-router"), 1):
        project.stop(role)
        assert not project.containers["n1"].is_healthy()
        project.start(role)
        project.until_healthy(*NODES)
        nats("publish", "--jetstream", "orders", role)
        assert message_count("ORDERS") == count
    roles = re.findall(r'resident_memory_bytes{role="(\w+)"', get_page(8222, "/metrics").text)
    assert {"router", "jetstream", "monitor"} <= set(roles)
    project.stop("n1", "n1-router", "n1-jetstream", "n1-monitor")


def test_roles_rejoin_after_a_restart_of_their_networks_holder(project):
    config, roles = compose_config("roles"), ("n2-router", "n2-jetstream", "n2-monitor")
    assert all(config["services"][role]["depends_on"]["n2"]["restart"] for role in roles)
    project.up(config)
    nats(*ADD_ORDERS)
    project.restart("n2")
    project.until_restarted(*roles)
    project.until_healthy(*NODES)
    nats("publish", "--jetstream", "orders", "again", server="127.0.0.1:4223")
    assert "All network interfaces are gone" in project.containers["n2-router"].logs()


@pytest.mark.parametrize("overrides", ["operator", "operator roles roles-operator"])
def test_operator_mode_serves_an_edge_site_and_accounts_from_nsc(project, overrides, tmp_path):
    project.up(compose_config(*overrides.split(), profiles=["edge"]))
    secrets = project.volume("secrets")
    assert "Authorization Violation" in nats("stream", "ls", fails=True)
    nats("publish", "--jetstream", "events.edge.door", "open", server="127.0.0.1:4225")
    eventually_blocking(lambda: message_count("EVENTS_edge", "--creds", secrets / "app.creds") == 1)
    assert project.containers["n1"].execute("natsfleet", "admin", "drain", "n1").returncode == 0

    for command in (
        "add operator --url natsfleet.jwt",
        "import account --file SYS.jwt",
        "import account --file APP.jwt",
        "import keys --dir .",
        "add account TEAM",
        "add user --account TEAM member",
        "push --account TEAM --account-jwt-server-url nats://127.0.0.1:4222",
        f"generate creds --account TEAM --name member --output-file {tmp_path}/member.creds",
    ):
        run(find_tool("nsc"), *command.split(), cwd=secrets, HOME=str(tmp_path / "nsc"))
    nats("publish", "hello", "world", "--creds", tmp_path / "member.creds", server="127.0.0.1:4224")
    windows = tmp_path / "windows.creds"
    windows.write_text((secrets / "system.creds").read_text().rstrip(), encoding="utf-8-sig", newline="\r\n")
    run(installed_build() / "bin/natsfleet", "admin", "check", "n2", "--creds", windows)
