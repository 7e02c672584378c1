"""No option of the console or of monitoring locks out `rolling-upgrade compose` or Prometheus."""

import re
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest
import yaml

from natsfleet.shared.config.schema import fleet, top_level
from tests.kit.certificates import CertificateAuthority
from tests.kit.network_namespaces import run_ip
from tests.kit.prometheus import SHIPPED
from tests.kit.tools import find_tool
from tests.operations.emulated_compose import EmulatedCompose
from tests.operations.engine import HOSTS
from tests.operations.host import get_page, run
from tests.operations.workload import run_under_load

[JOB] = yaml.safe_load((SHIPPED / "prometheus.yml").read_text())["scrape_configs"]
TARGET = f"http://{JOB['static_configs'][0]['targets'][0]}"
TLS = 'tls { cert_file: "local/server.pem", key_file: "local/server.key" }\n'
LOGIN = 'fleet { console { require_login: true, scrapers: "10.0.0.0/8" } }\n'
OTLP = 'fleet { otlp { endpoint: "http://127.0.0.1:4318" } }\n'


class Change(NamedTuple):
    """`text` is added to `before`. If it moves the monitoring port, Prometheus needs the new `target`."""

    text: str
    before: str = LOGIN
    target: str = TARGET


CHANGES = {
    "console.require_login": Change(LOGIN, before=""),
    "console.login": Change("fleet { console { login: false } }", before=""),
    "console.scrapers": Change('fleet { console { scrapers: ["10.0.0.0/8", "192.0.2.1"] } }'),
    "console.scrape_token": Change("fleet { console { scrape_token: secret } }"),
    "console.trusted_proxies": Change('fleet { console { trusted_proxies: "127.0.0.1" } }'),
    "console.allowed_origins": Change('fleet { console { allowed_origins: "https://dash.example.com" } }'),
    "console.server": Change('fleet { console { server: "tls://n1:4222" } }'),
    "console.ca_file": Change('fleet { console { ca_file: "local/ca.pem" } }'),
    "otlp.endpoint": Change(OTLP),
    "otlp.sampling": Change("fleet { otlp { sampling: 5 } }", before=LOGIN + OTLP),
    "otlp.headers": Change("fleet { otlp { headers { x-team: a } } }", before=LOGIN + OTLP),
    "otlp.ca_file": Change('fleet { otlp { ca_file: "local/ca.pem" } }', before=LOGIN + OTLP),
    "fleet.trust_local_programs": Change("fleet { trust_local_programs: true }"),
    "fleet.monitor_hub": Change("fleet { monitor_hub: true }"),
    "fleet.metrics_objects_max": Change("fleet { metrics_objects_max: 1 }"),
    "fleet.expected_leafnodes": Change("fleet { expected_leafnodes: shop }"),
    "fleet.backup_interval": Change('fleet { backup_interval: "24h" }'),
    "http": Change('http: "0.0.0.0:8333"', target="http://n1:8333"),
    "http_port": Change("http_port: 8333", target="http://n1:8333"),
    "monitor_port": Change("monitor_port: 8333", target="http://n1:8333"),
    "https": Change(f'{TLS}http_port: 0\nhttps: "0.0.0.0:8222"', target="https://n1:8222"),
    "https_port": Change(f"{TLS}http_port: 0\nhttps_port: 8222", target="https://n1:8222"),
    "http_base_path": Change('http_base_path: "/nats"', target=f"{TARGET}/nats"),
    "prof_port": Change("prof_port: 6060"),
    "prof_block_rate": Change("prof_block_rate: 1"),
}
UNRELATED_FLEET_OPTIONS = {
    *("routers", "pending_bytes_max", "index_cache_bytes", "engine_threads", "stream_workers", "long_step", "data_dir"),
    *("client_token", "auto_finalize", "stream_sync_intervals", "local_reads", "reload_certificates", "restrict_reads"),
    *("backup_grant", "log_format", "role_link", "account_server", "streams", "buckets", "edge", "template_file"),
    *("issuers", "stamp_publishers", "http_api", "tiers", "tier_object_bytes", "tier_upload_delay"),
    *("tier_delete_delay", "tier_stamp_interval"),
}


def list_options():
    """A new option of the fleet block counts until it is declared unrelated."""
    blocks = {"console": fleet._CONSOLE_RULES, "otlp": fleet._OTLP_RULES}
    return [
        *(f"{block}.{key}" for block, rules in blocks.items() for key in rules),
        *(f"fleet.{key}" for key in fleet._RULES if key not in UNRELATED_FLEET_OPTIONS and key not in blocks),
        *(key for key in top_level._RULES if re.search("http|monitor|prof|metric", key)),
    ]


@pytest.fixture
def node(single_node):
    local = single_node.folder / "local"
    authority = CertificateAuthority(local)
    authority.issue("server", dns=["n1"]).key_file.chmod(0o644)
    (local / "ca.pem").write_bytes(authority.ca_file.read_bytes())
    # As in Docker, connections to a published port come from the container's gateway.
    networks = single_node.networks
    gateway = f"{networks.address('c0').rpartition('.')[0]}.1"
    run_ip(f"route add default via {gateway}", netns=networks.namespace(f"c{HOSTS.index('n1')}"))
    return single_node


def scrape(project, target):
    """Return the metrics that a request from the container of Prometheus gets."""
    namespace = project.networks.namespace(f"c{HOSTS.index('prometheus')}")
    name = urlsplit(target).hostname
    flags = ["--connect-to", f"{name}::{project.networks.address(project.interface(name))}:", "--noproxy", "*"]
    flags += ["--fail", "--silent", "--show-error", "--cacert", project.folder / "local/ca.pem"]
    return run(
        "ip", "netns", "exec", namespace, find_tool("curl"), *flags, target + JOB.get("metrics_path", "/metrics")
    )


def test_every_option_has_a_change():
    assert sorted(list_options()) == sorted(CHANGES)


@pytest.mark.parametrize("option", list_options())
def test_option_is_applied_and_rolled_back(node, option):
    change, settings = CHANGES[option], node.folder / "local/own.conf"
    settings.write_text(change.before)
    node.up()
    settings.write_text(change.before + change.text)
    flags = ["--allow-change=monitoring"] if change.target != TARGET else []
    print(output := node.rolling_upgrade("--apply", "--timeout=30", *flags))
    assert "[1/1] n1" in output and "Options(" not in output
    assert "natsfleet_" in scrape(node, change.target)
    if option == "console.require_login":
        assert "fleet console require_login: old=false, new=true" in output
        assert get_page(8222, "/varz").status == 401, "the published port is no scraper, although its gateway is listed"
    assert "[1/1] n1" in node.rolling_upgrade("--rollback", "--timeout=30")
    assert settings.read_text() == change.before
    assert "is that of the files" in node.containers["n1"].execute("natsfleet", "admin", "changes").stdout
    assert "natsfleet_" in scrape(node, TARGET)


@pytest.mark.parametrize("layout", ["nodes", "roles"])
def test_shipped_cluster_with_a_token_gets_a_login_and_loses_it_again(host, tmp_path, layout):
    def apply_and_roll_back():
        (tmp_path / "local/own.conf").write_text(LOGIN)
        assert "replaced 3 nodes" in project.rolling_upgrade("--apply")
        for target in JOB["static_configs"][0]["targets"]:
            assert "natsfleet_" in scrape(project, f"http://{target}")
        assert "replaced 3 nodes" in project.rolling_upgrade("--rollback")
        assert get_page(8222, "/varz").status == 200

    with EmulatedCompose(tmp_path) as project:
        project.check_out()
        files = "COMPOSE_FILE=docker-compose.yml:deploy/compose/roles.yml" * (layout == "roles")
        (tmp_path / ".env").write_text(f"NATS_TOKEN=t0ken\n{files}")
        project.up()
        run_under_load(apply_and_roll_back, has_edge=False, token="t0ken")
