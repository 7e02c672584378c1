"""Starts every shipped configuration on a host of its own, and tries each of its ports from another without a secret."""

import json
import os
import re
import shutil
import socket
import ssl
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from natsfleet.shared.identity.nkeys import KeyKind, generate, public_key
from natsfleet.shared.system.enrolment import HubDetails
from natsfleet.tools.edge.join_token import JoinToken, encode_token
from natsfleet.tools.probe import probe
from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually_blocking
from tests.kit.network_namespaces import network_namespaces
from tests.kit.servers import REPOSITORY, netns_prefix
from tests.operations import test_helm
from tests.operations.compose_project import compose_config
from tests.operations.host import run
from tests.operations.image import Image
from tests.operations.plain_cluster import background

NATSFLEET = Path(sys.prefix, "bin/natsfleet")
DEPLOY = REPOSITORY / "deploy"
TOKEN = {"NATS_TOKEN": "clients"}
PAGES = ("/", "/varz", "/connz", "/subsz", "/jsz", "/metrics", "/problems", "/ui/data", "/ui/page", "/why/quorum")
TIMEOUT_S = 30


class Row(NamedTuple):
    """`guarded` are the ports that another host reaches, and that ask for a secret. `open` ones ask for none."""

    command: tuple
    guarded: set = set()  # noqa: RUF012
    variables: dict = {}  # noqa: RUF012
    open: set = set()  # noqa: RUF012


def serve(path):
    return NATSFLEET, "server", "-c", path


ROWS = {
    "up": Row((NATSFLEET, "up")),
    "up with a file": Row((NATSFLEET, "up", "-c", "own.conf")),
    "up with a token and an address": Row((NATSFLEET, "up", "-a", "0.0.0.0"), {4222}, TOKEN),
    "up with a token and a profiler": Row((NATSFLEET, "up", "-a", "0.0.0.0", "--profile", "6060"), {4222}, TOKEN),
    "cluster/process.conf": Row((DEPLOY / "cluster/run", NATSFLEET, "plain", "settings")),
    "cluster/process-token.conf": Row((DEPLOY / "cluster/run", NATSFLEET, "plain", "settings"), variables=TOKEN),
    "configs/minimal.conf": Row(serve("configs/minimal.conf")),
    "configs/service.conf": Row(serve("configs/service.conf"), {4222, 8222}, TOKEN),
    "configs/cluster.conf": Row(serve("configs/cluster.conf"), {4222, 6222, 8222}, TOKEN),
    "configs/accounts.conf": Row(serve("configs/accounts.conf"), {4222}),
    "configs/tls.conf": Row(serve("configs/tls.conf"), {4222}),
    "configs/websocket.conf": Row(serve("configs/websocket.conf"), {8443}),
    # The image without a token is the official image, whose route login is public.
    "configs/container.conf": Row(serve("configs/container.conf"), {6222}, open={4222, 8222}),
    "helm/values.yaml": Row((NATSFLEET, "container", "-c", "helm.conf"), {4222, 6222, 8222}, test_helm.SECRETS),
}


class Service(NamedTuple):
    """A service of the compose project. It may leave a port open only if that is published on loopback or not at all."""

    name: str
    guarded: set
    overrides: tuple = ()
    variables: dict = {}  # noqa: RUF012


SERVICES = {
    "cluster/node.conf": Service("n1", {6222, 7422, 8280}),
    "cluster/node-token.conf": Service("n1", {4222, 6222, 7422, 8280}, variables=TOKEN),
    "cluster/operator.conf": Service("n1", {4222, 6222, 7422, 8280}, ("operator",), {"NATS_BIND": "0.0.0.0"}),
}
SITES = {
    "site/listeners.conf": Service("edge", set()),
    "site with a token": Service("edge", {4222}, variables=TOKEN),
    "compose/mqtt/listener.conf": Service("edge", set(), ("mqtt",)),
    "site with MQTT and a token": Service("edge", {4222, 1883}, ("mqtt",), TOKEN),
}
PARTS = {
    "cluster/base.conf",
    "cluster/leafnode-listener.conf",
    "cluster/sites.conf",
    "helm/backup.yaml",
    "helm/hub.yaml",
    "helm/tls.yaml",
}
"""These files only add to another."""


def start_tls(link):
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(link)


def read_until(link, *ends):
    """Return what has arrived when it has one of the `ends`, or when the server closes the connection."""
    received = b""
    while not any(end in received for end in ends) and (data := link.recv(4096)):
        received += data
    return received


def refuses_nats(link):
    """Clients, routes and leafnodes all begin with INFO and CONNECT."""
    if json.loads(read_until(link, b"\n").removeprefix(b"INFO ")).get("tls_required"):
        link = start_tls(link)
    with link:
        try:
            link.sendall(b'CONNECT {"verbose": false}\r\nPING\r\n')
            return b"Authorization Violation" in read_until(link, b"PONG", b"Violation")
        except (ssl.SSLError, ConnectionError):
            return isinstance(link, ssl.SSLSocket)  # TLS 1.3 reports a missing certificate after the handshake.


def refuses_websocket(link):
    headers = "Host: nats", "Upgrade: websocket", "Connection: Upgrade", "Origin: https://app.example.com"
    headers += "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="
    login = b'CONNECT {"verbose": false}\r\nPING\r\n'
    with start_tls(link) as secure:
        secure.sendall("\r\n".join(("GET / HTTP/1.1", *headers, "", "")).encode())
        read_until(secure, b"INFO")
        secure.sendall(bytes([0x82, 0x80 | len(login), 0, 0, 0, 0]) + login)
        return b"Authorization Violation" in read_until(secure, b"PONG", b"Violation")


def refuses_mqtt(link):
    link.sendall(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01a")
    return link.recv(4) == b"\x20\x02\x00\x05"  # not authorized


def refuses_http(link):
    url = "http://{}:{}".format(*link.getpeername())
    assert probe(f"{url}/healthz?js-enabled-only=true").status in (200, 503), "a probe needs no secret"
    return all(probe(url + page).status == 401 for page in PAGES)


def refuses_api_caller(link):
    return probe("http://{}:{}/v1/kv/settings/key".format(*link.getpeername())).status == 401


ATTEMPTS = dict.fromkeys((4222, 6222, 7422), refuses_nats) | {
    1883: refuses_mqtt,
    8222: refuses_http,
    8280: refuses_api_caller,
    8443: refuses_websocket,
}


def try_ports(folder, command, variables):
    """Return the ports that refuse another host without a secret, and those that admit it."""
    log, guarded, admitting = folder / "server.log", set(), set()
    with network_namespaces(["n"]) as networks:
        inside = netns_prefix(networks.namespace("n"))
        with background([*inside, *command], log, **variables) as process:
            eventually_blocking(lambda: "is ready" in log.read_text() or process.poll() is not None, within_s=120)
            assert process.poll() is None, log.read_text()
            ports = {int(line.split()[3].rpartition(":")[2]) for line in run(*inside, "ss", "-Hltn").splitlines()}
            assert 4222 in ports
            for port in ports:
                try:
                    link = socket.create_connection((networks.address("n"), port), TIMEOUT_S)
                except ConnectionRefusedError:
                    continue
                with link:
                    (guarded if ATTEMPTS[port](link) else admitting).add(port)
    return guarded, admitting


def move_data(config, folder):
    return re.sub(r'"(/var/lib/natsfleet|/var/run/nats|/data)', f'"{folder}', config)


@pytest.fixture
def folder(host, tmp_path):
    """Has copies of the shipped files, which keep their data here."""
    for name in ("configs", "cluster", "site"):
        shutil.copytree(DEPLOY / name, tmp_path / name)
    for path in tmp_path.rglob("*.conf"):
        path.write_text(move_data(path.read_text(), tmp_path))
    (tmp_path / "own.conf").write_text("listen: 4222\nhttp_port: 8222\nprof_port: 6060")
    (tmp_path / "settings").mkdir()
    (tmp_path / "nats-server").symlink_to(NATSFLEET)
    return tmp_path


def test_every_shipped_configuration_has_a_row():
    files = {str(path.relative_to(DEPLOY)) for path in (*DEPLOY.rglob("*.conf"), *DEPLOY.glob("helm/*"))}
    assert files == {name for name in (*ROWS, *SERVICES, *SITES, *PARTS) if "/" in name}
    assert (
        "deploy/configs/service.conf /etc/natsfleet/natsfleet.conf"
        in (REPOSITORY / "docs/howto/install.md").read_text()
    ), "the systemd unit runs that row"


@pytest.mark.parametrize("row", ROWS.values(), ids=ROWS)
def test_each_port_is_on_loopback_or_asks_for_a_secret(folder, row):
    if "helm.conf" in row.command:
        (folder / "helm.conf").write_text(move_data(test_helm.load_pod().config, folder))
    authority = CertificateAuthority(folder)
    pair = authority.issue_server()
    passwords = ("SHOP", "BILLING", "WATCH", "PAGE", "BACKEND", "NATS_ROUTE")
    variables = {f"{name}_PASSWORD": "secret" for name in passwords}
    variables |= {"TLS_CERT": str(pair.cert_file), "TLS_KEY": str(pair.key_file), "TLS_CA": str(authority.ca_file)}
    variables |= {
        "NODE_NAME": "n1",
        "SERVER_NAME": "nats-0",
        "SENSOR_NKEY": public_key(generate(KeyKind.USER, entropy=os.urandom(32))),
    }
    variables["PATH"] = f"{folder}:/usr/sbin:/usr/bin:/sbin:/bin"
    assert try_ports(folder, row.command, variables | row.variables) == (row.guarded, row.open)


@pytest.mark.parametrize("config", SERVICES)
def test_compose_publishes_only_ports_that_ask_for_a_secret(folder, config):
    row = SERVICES[config]
    services = compose_config(*row.overrides, profiles=["edge"], **row.variables)["services"]
    service, init = services[row.name], services["init"]
    assert service["command"] == ["-c", config]
    run(NATSFLEET, *init["entrypoint"][1:], *init["command"], cwd=folder)
    variables = service["environment"] | {"DATA_DIR": "data", "NATSFLEET_CONFIG_DIR": "settings"}
    check_published_ports(folder, row, service, serve(config), variables)


@pytest.mark.parametrize("row", SITES.values(), ids=SITES)
def test_compose_publishes_only_ports_of_its_site_that_ask_for_a_secret(folder, row):
    service = compose_config(*row.overrides, profiles=["edge"], **row.variables)["services"][row.name]
    for mount in service["volumes"]:
        if mount["target"].endswith(".conf"):
            shutil.copy(mount["source"], folder / Path(mount["target"]).relative_to(service["working_dir"]))
    token = encode_token(JoinToken(name="edge", secret="secret", hub=HubDetails(urls=["nats://127.0.0.1:7422"])))
    run(NATSFLEET, "edge", "join", token, "--no-start", cwd=folder)
    image = dict(each.split("=") for each in Image(Path(sys.prefix)).all("ENV"))
    variables = image | service["environment"] | {"NATSFLEET_DATA_DIR": "data"}
    check_published_ports(folder, row, service, (NATSFLEET, *service["command"][1:]), variables)


def check_published_ports(folder, row, service, command, variables):
    guarded, admitting = try_ports(folder, command, variables)
    public = {port["target"] for port in service["ports"] if port.get("host_ip") != "127.0.0.1"}
    assert guarded == row.guarded and admitting.isdisjoint(public)


@pytest.mark.parametrize("empty", ["NATS_TOKEN", "NATS_ROUTE_PASSWORD"])
def test_empty_secret_stops_the_start(empty):
    variables = TOKEN | {"NODE_NAME": "n1", "NATS_ROUTE_PASSWORD": "routes", empty: ""}
    assert "must not be empty" in run(*serve(DEPLOY / "configs/cluster.conf"), "-t", fails=True, **variables)
