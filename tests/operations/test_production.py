"""Runs the commands of docs/howto/production.md."""

import json
import re
import shutil
import socket

from tests.kit.certificates import CertificateAuthority
from tests.kit.servers import REPOSITORY
from tests.operations.compose_project import ROLLING_UPGRADE
from tests.operations.host import MONITORS, get_page, message_count, nats, until_healthy, write_program

PAGE = (REPOSITORY / "docs/howto/production.md").read_text().replace("nats.example.com", "localhost")


def test_commands_take_the_cluster_to_production(project):
    def follow(title):
        script = PAGE.split(f"## {title}\n")[1].split("```sh\n")[1].split("```")[0]
        return project.run("bash", "-ec", f'sudo() {{ "$@"; }}\n{script}')

    def read_certificate(port):
        with socket.create_connection(("127.0.0.1", port)) as plain:
            plain.recv(4096)
            with authority.client_context().wrap_socket(plain, server_hostname="localhost") as secure:
                return secure.getpeercert()["subjectAltName"]

    project.check_out()
    write_program(project.folder / "deploy/rolling-upgrade", f'#!/bin/sh\nexec {ROLLING_UPGRADE} "$@"\n')
    (project.folder / "ca").mkdir()
    authority = CertificateAuthority(project.folder / "ca")
    pair = authority.issue("nats", dns=["localhost"])
    shutil.copy(pair.cert_file, project.folder / "nats.pem")
    shutil.copy(pair.key_file, project.folder / "nats-key.pem")

    follow("Start with a token and a public name")
    until_healthy()
    token = re.search("NATS_TOKEN=(.*)", (project.folder / ".env").read_text())[1]
    login = {"server": f"tls://{token}@localhost:4222"}
    assert "reloaded 3" in follow("Encrypt client connections")
    assert "reloaded 3" in follow("Encrypt the links of edge sites")
    assert {read_certificate(port) for port in (4222, 4223, 4224, 7422)} == {(("DNS", "localhost"),)}
    trust = ("--tlsca", authority.ca_file)
    nats("stream", "add", "ORDERS", "--subjects=orders", "--replicas=3", "--defaults", *trust, **login)
    nats("publish", "--jetstream", "orders", "x" * 100_000, "--count=300", "--quiet", *trust, **login)

    assert "replaced 3" in follow("Limit the memory")
    limits = {json.loads(get_page(port, "/jsz").text)["config"]["max_memory"] for port in MONITORS}
    assert limits == {(2 << 30) * 3 // 4}
    follow("Back up every night")
    nats("stream", "purge", "ORDERS", "--force", *trust, **login)
    follow("Restore")
    assert message_count("ORDERS", *trust, **login) == 300
    project.assert_up_changes_nothing()
