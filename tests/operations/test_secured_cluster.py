"""Runs the cluster without compose of docs/howto/secure.md."""

import os
from contextlib import ExitStack

from natsfleet.tools.probe import probe
from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually_blocking
from tests.kit.servers import REPOSITORY
from tests.operations.host import installed_build, run
from tests.operations.image import TOOLS
from tests.operations.plain_cluster import background

SECTION = (REPOSITORY / "docs/howto/secure.md").read_text().split("## Without compose\n")[1]
HOSTS = {"n1": "127.0.0.11", "n2": "127.0.0.12", "n3": "127.0.0.13"}


def read_block(language):
    return SECTION.split(f"```{language}\n")[1].split("```")[0]


def write_config(folder, authority, name):
    """Give a node a loopback address and a directory in place of a machine."""
    (own := folder / name).mkdir()
    certificate = authority.issue(name, ip=[HOSTS[name]])
    certificate.cert_file.rename(own / "node.pem")
    certificate.key_file.rename(own / "node-key.pem")
    (own / "ca.pem").symlink_to(authority.ca_file)
    text = read_block("text").replace("server_name: n1", f"server_name: {name}").replace("0.0.0.0", HOSTS[name])
    for other, address in HOSTS.items():
        text = text.replace(f"//{other}:", f"//{address}:")
    (path := own / "node.conf").write_text(text.replace("/etc/natsfleet", str(own)).replace("/var/lib", str(own)))
    return path


def test_cluster_admits_only_the_token_and_the_system_user(host, tmp_path):
    def shell(script, *, fails=False):
        path = f"{TOOLS}:{os.environ['PATH']}"
        variables = {"PATH": path, "HOME": str(tmp_path), "NATS_URL": HOSTS["n1"], "NATS_CA": str(authority.ca_file)}
        return run("sh", "-ec", script, cwd=tmp_path, fails=fails, **variables)

    authority = CertificateAuthority(tmp_path)
    variables = {"SYSTEM_NKEY": shell(read_block("sh")).split()[-1], "NATS_TOKEN": "t0ken"}
    variables |= {"NATS_ROUTE_PASSWORD": "routes", "NATS_SCRAPE_TOKEN": "scrapers"}
    with ExitStack() as nodes:
        for name in HOSTS:
            command = [installed_build() / "bin/natsfleet", "server", "-c", write_config(tmp_path, authority, name)]
            nodes.enter_context(background(command, tmp_path / f"{name}.log", **variables))
        eventually_blocking(lambda: all(probe(f"http://{each}:8222/healthz").status == 200 for each in HOSTS.values()))
        shell("nats --token t0ken stream add ORDERS --subjects orders --replicas 3 --defaults")
        assert "3 replies" in shell("nats --nkey system.nk server ping 3")
        assert "Authorization Violation" in shell("nats publish orders x", fails=True)
        assert probe(f"http://{HOSTS['n1']}:8222/varz").status == 401
        assert probe(f"http://{HOSTS['n1']}:8222/metrics", token="scrapers").status == 200
        assert (tmp_path / "system.nk").stat().st_mode & 0o777 == 0o600
