"""The rendered chart does what docs/howto/kubernetes.md says about TLS, edge sites, backups, metrics and the console."""

import re
from functools import partial
from pathlib import Path

import yaml

from tests.kit.eventually import eventually_blocking
from tests.kit.s3_server import s3_server
from tests.kit.servers import REPOSITORY
from tests.operations.engine import _forward
from tests.operations.host import installed_build, message_count, nats, tcp_server
from tests.operations.kubernetes.chart import BACKUP, HUB, OPERATOR, TLS
from tests.operations.plain_cluster import background


def expose(release, address):
    """Return a port on the test's address in the lab that leads to `address`."""
    return release.enter_context(tcp_server((release.lab.test_ip, 0), partial(_forward, address)))


def test_cluster_with_tls_is_scraped_backed_up_and_restored(release, tmp_path):
    lab = release.lab
    pair = lab.authority.issue("nats", subject=[("CN", "nats")], dns=["*.nats-headless"], ip=[lab.test_ip])
    files = {"tls.crt": pair.cert_file, "tls.key": pair.key_file, "ca.crt": lab.authority.ca_file}
    release.secrets["nats-tls"] = {name: Path(path).read_text() for name, path in files.items()}
    (tmp_path / "s3").mkdir()
    s3 = release.enter_context(s3_server(tmp_path / "s3"))
    s3_port = int(s3.environment["AWS_ENDPOINT_URL"].rpartition(":")[2])
    port = expose(release, ("127.0.0.1", s3_port))
    endpoint = {"AWS_ENDPOINT_URL": f"http://{lab.test_ip}:{port}"}
    release.secrets["nats-backup"] = s3.environment | endpoint | {"passphrase": "correct horse"}
    flags = (*TLS, *BACKUP, *OPERATOR)
    release.upgrade(3, *flags)

    client = {"server": f"tls://{release.token}@{lab.test_ip}:{expose(release, (lab.ip('nats-0'), 4222))}"}
    trust = f"--tlsca={lab.authority.ca_file}"
    nats("stream", "add", "ORDERS", "--subjects=orders", "--replicas=3", "--defaults", trust, **client)
    nats("request", "orders", "first", trust, **client)
    job = release.objects["CronJob", "nats-backup"]["spec"]["jobTemplate"]["spec"]
    assert release.run_job(job, via="nats-1").returncode == 0
    eventually_blocking(lambda: "\nnatsfleet_backup_age_seconds{" in release.get("nats-0", "/metrics").text)

    nats("stream", "rm", "ORDERS", "--force", trust, **client)
    release.upgrade(3, *flags, "--set=config.merge.fleet.backup_grant=restore")
    for name in release.pods:
        eventually_blocking(lambda name=name: "is that of the files" in release.natsfleet("admin", "changes", via=name))
    release.natsfleet("restore", "s3://backups/nats", "--local", "--passphrase-file", "/var/run/backup/passphrase")
    assert message_count("ORDERS", trust, **client) == 1

    assert "nats-0" in release.natsfleet("status")
    assert "Console: to log in from this host, open http://localhost:8222/ui#link=" in release.pods["nats-0"].logs()
    alerts = yaml.safe_load((REPOSITORY / "deploy/prometheus/alerts.yml").read_text())
    assert release.objects["PrometheusRule", "nats"]["spec"] == alerts


def test_cluster_enrols_an_edge_site(release, tmp_path):
    lab = release.lab
    pair = lab.authority.issue("hub", subject=[("CN", "hub")], ip=[lab.test_ip])
    files = {"tls.crt": pair.cert_file, "tls.key": pair.key_file, "ca.crt": lab.authority.ca_file}
    release.secrets["nats-hub-tls"] = {name: Path(path).read_text() for name, path in files.items()}
    release.upgrade(3, *HUB, f"--set=natsfleet.hub.host={lab.test_ip}")
    [port] = release.objects["Service", "nats-sites"]["spec"]["ports"]
    # This stands in for the service's load balancer.
    release.enter_context(tcp_server((lab.test_ip, port["port"]), partial(_forward, (lab.ip("nats-1"), port["port"]))))

    [token] = re.findall(r"natsfleet edge join (\S+)", release.natsfleet("edge", "add", "store7"))
    log = tmp_path / "site.log"
    with background([installed_build() / "bin/natsfleet", "edge", "join", token], log):
        eventually_blocking(lambda: "Server is ready" in log.read_text())
        nats("publish", "--jetstream", "events.store7.door", "open")
        hub = f"nats://{release.token}@{lab.test_ip}:{expose(release, (lab.ip('nats-0'), 4222))}"
        eventually_blocking(lambda: message_count("EVENTS_store7", server=hub) == 1)
