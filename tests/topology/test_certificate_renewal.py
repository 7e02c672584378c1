"""`fleet { reload_certificates }` on every kind of listener and link."""

from __future__ import annotations

import os
import re
import signal
import ssl
import subprocess
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.kit.eventually import consistently, eventually
from tests.kit.monitoring import get
from tests.kit.pki import CA, LOOPBACK, in_latin_1, issue
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server
from tests.kit.tls_links import LINKS, assert_linked, linked_pair

OURS = ServerKind.NATSFLEET
PAGE = (Path(__file__).parents[2] / "docs/howto/certificates.md").read_text()
WATCH = "fleet { reload_certificates: true }"
ROOT = issue("root", CA, LOOPBACK)
WAIT_S = 20


def mount(directory, issued, **replaced):
    """Replace the files as the kubelet does: each is a link into `..data`, which is swapped by a rename."""
    contents = {"crt": issued.chain_pem, "key": issued.key_pem(), "ca": issued.root.pem, **replaced}
    version = directory / f"..{issued.certificate.serial_number}"
    version.mkdir(parents=True)
    for name, content in contents.items():
        if content is not None:
            (version / name).write_bytes(content)
        if not (directory / name).is_symlink():
            (directory / name).symlink_to(f"..data/{name}")
    (directory / "..data_tmp").symlink_to(version.name)
    (directory / "..data_tmp").rename(directory / "..data")
    return f'cert_file: "{directory}/crt", key_file: "{directory}/key", ca_file: "{directory}/ca", timeout: 10'


async def served_name(port):
    """Return the common name of the certificate on a listener that starts with the handshake."""
    try:
        pem = await trio.to_thread.run_sync(lambda: ssl.get_server_certificate(("127.0.0.1", port), timeout=WAIT_S))
    except ConnectionError:
        return ""
    return x509.load_pem_x509_certificate(pem.encode()).subject.rfc4514_string().removeprefix("CN=")


async def wait_for_name(port, name):
    async def is_served():
        return await served_name(port) == name

    await eventually(is_served, within_s=WAIT_S, what=f"the certificate {name}")


async def test_commands_of_the_manual_renew_a_certificate_and_leave_the_configuration_alone(tmp_path):
    section = PAGE.partition("## Renew without a restart\n")[2].partition("\n## ")[0]
    [config], [commands] = (re.findall(f"```{kind}\n(.*?)```", section, re.DOTALL) for kind in ("text", "sh"))
    config = config.replace('"tls/', f'"{tmp_path}/tls/').replace('.key"', '.key", handshake_first: true')
    (tmp_path / "tls").mkdir()
    for name, issued in (("tls/tls", issue("old", LOOPBACK)), ("renewed", issue("new", LOOPBACK))):
        (tmp_path / f"{name}.crt").write_bytes(issued.pem)
        (tmp_path / f"{name}.key").write_bytes(issued.key_pem())
    async with running_server(OURS, config=config) as server:
        assert await served_name(server.client_port) == "old"
        server.config_path.write_text("an unfinished edit {")
        await trio.run_process(["sh", "-ec", commands], cwd=tmp_path, stdin=subprocess.DEVNULL)
        await wait_for_name(server.client_port, "new")
        await eventually(lambda: "Reloaded TLS files" in server.log_text())


async def test_every_listener_gets_the_new_certificate_and_clients_stay(tmp_path):
    files = mount(tmp_path / "secret", issue("old", LOOPBACK, issuer=ROOT))
    config = f"""fleet {{ reload_certificates: true, routers: 2 }}
        server_name: one, jetstream {{ store_dir: "{tmp_path}/store" }}
        https: "127.0.0.1:-1", tls {{ {files}, handshake_first: true }}
        websocket {{ listen: "127.0.0.1:-1", tls {{ {files} }} }}
        mqtt {{ listen: "127.0.0.1:-1", tls {{ {files} }} }}"""
    async with (
        running_server(OURS, config=config) as server,
        raw_client(server, tls=ROOT.context(tmp_path), tls_first=True) as client,
    ):
        await client.connect()
        mount(tmp_path / "secret", issue("new", LOOPBACK, issuer=ROOT))
        for port in (server.client_port, server.websocket_port, server.port("mqtt"), server.monitor_port):
            await wait_for_name(port, "new")
        await client.ping_pong()


@pytest.mark.parametrize("link", LINKS)
async def test_link_comes_up_once_both_sides_have_new_certificates_and_a_new_ca(link, tmp_path):
    def block(side, root):
        return f"tls {{ {mount(tmp_path / side, issue(side, LOOPBACK, issuer=root))}, verify: true }}"

    listening, dialing = block("listener", issue("one", CA)), block("dialer", issue("another", CA))
    async with linked_pair(
        (OURS, OURS), link, listening=listening, dialing=dialing, listening_top=WATCH, dialing_top=WATCH
    ) as servers:
        await eventually(lambda: "certificate" in servers[1].log_text(), within_s=WAIT_S, what="a refused handshake")
        block("listener", ROOT)
        block("dialer", ROOT)
        await eventually(lambda: all("Reloaded TLS files" in each.log_text() for each in servers), within_s=WAIT_S)
        await assert_linked(*servers)


@pytest.mark.parametrize(
    ("options", "replaced", "reason"),
    [
        ({}, {"crt": b"-----BEGIN CERTIFICATE-----\nMIIB"}, "failed to find any PEM data"),
        ({}, {"key": None}, "no such file"),
        ({}, {"key": ROOT.key_pem()}, "private key does not match"),
        ({}, {"ca": b""}, "root ca certificate"),
        ({"days": (-9, -1)}, {}, "the certificate expired at"),
        ({"days": (1, 20_000)}, {}, "the certificate is not valid before"),
        ({"key": rsa.generate_private_key(65537, 1024)}, {}, "2048"),
    ],
    ids=["truncated", "missing", "other key", "empty CA", "expired", "early", "weak"],
)
async def test_bad_file_keeps_the_old_certificate_and_raises_an_alert(options, replaced, reason, tmp_path):
    files = mount(tmp_path / "secret", issue("old", LOOPBACK, issuer=ROOT))
    config = f'{WATCH}\nhttp: "127.0.0.1:-1"\ntls {{ {files}, handshake_first: true }}'
    async with running_server(OURS, config=config) as server:

        async def reports(is_rejected):
            problems = (await get(server, "/problems")).json()["problems"]
            causes = [problem["cause"] for problem in problems if problem["kind"] == "CertificateRejected"]
            metric = f"natsfleet_certificate_rejected {int(is_rejected)}"
            return any(reason in cause for cause in causes) == is_rejected and (
                metric in (await get(server, "/metrics")).text
            )

        mount(tmp_path / "secret", issue("bad", LOOPBACK, issuer=ROOT, **options), **replaced)
        await eventually(lambda: reports(True), within_s=WAIT_S)
        assert await served_name(server.client_port) == "old"
        os.kill(server.role_pid("nf-router"), signal.SIGKILL)
        await eventually(lambda: "Role router is ready again" in server.log_text(), within_s=WAIT_S)
        assert await served_name(server.client_port) == "old"
        await eventually(lambda: reports(True), within_s=WAIT_S)
        assert server.log_text().count("Failed to reload TLS files") == 1

        mount(tmp_path / "secret", issue("new", LOOPBACK, issuer=ROOT))
        await wait_for_name(server.client_port, "new")
        await eventually(lambda: reports(False), within_s=WAIT_S)


MIDDLE = issue("middle", CA, issuer=ROOT)
RENEWED = issue("new", LOOPBACK, issuer=MIDDLE)


@pytest.mark.parametrize("watch", [WATCH, ""], ids=["watcher", "reload"])
async def test_renewal_is_checked_as_a_client_would(watch, tmp_path):
    files = mount(tmp_path / "secret", issue("old", LOOPBACK, issuer=MIDDLE))
    expired = issue("middle", CA, issuer=ROOT, days=(-9, -1))
    for_clients = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])
    renewals = (
        ("is cut off", RENEWED, {"crt": RENEWED.chain_pem[:-200]}),
        ("the intermediate certificate expired", issue("new", LOOPBACK, issuer=expired), {}),
        ("its chain lacks CN=middle", (bare := issue("new", LOOPBACK, issuer=MIDDLE)), {"crt": bare.pem}),
        ("no longer allows server", issue("new", LOOPBACK, for_clients, issuer=MIDDLE), {}),
        (
            "no CA certificate is valid",
            issue("new", LOOPBACK, issuer=MIDDLE),
            {"ca": issue("a", CA, days=(-9, -1)).pem},
        ),
    )
    async with running_server(OURS, config=f"{watch}\ntls {{ {files}, handshake_first: true }}") as server:
        for reason, issued, replaced in (*renewals, ("Reloaded", issue("good", LOOPBACK, issuer=MIDDLE), {})):
            assert await served_name(server.client_port) == "old"
            mount(tmp_path / "secret", issued, **replaced)
            if not watch:
                server.signal(signal.SIGHUP)
            await eventually(lambda reason=reason: reason in server.log_text(), within_s=WAIT_S, what=reason)
        await wait_for_name(server.client_port, "good")


@pytest.mark.parametrize("has_system_roots", [True, False], ids=["Latin-1 system root", "missing SSL_CERT_FILE"])
async def test_chain_with_a_latin_1_name_is_checked_and_renewed(has_system_roots, tmp_path):
    middle, roots = issue("Z?rich", CA, issuer=ROOT), tmp_path / "roots.pem"
    if has_system_roots:
        roots.write_bytes(in_latin_1(issue("Z?rich", CA)).pem)

    def mount_leaf(name, intermediates):
        leaf = in_latin_1(issue(name, LOOPBACK, issuer=middle))
        return mount(tmp_path / "secret", leaf, crt=leaf.pem + intermediates)

    config = f"tls {{ {mount_leaf('old', in_latin_1(middle).pem)}, handshake_first: true }}"
    async with running_server(OURS, config=config, more_environment={"SSL_CERT_FILE": str(roots)}) as server:
        mount_leaf("bare", b"")
        server.signal(signal.SIGHUP)
        await eventually(lambda: "its chain lacks CN=Zürich" in server.log_text(), within_s=WAIT_S)
        mount_leaf("new", in_latin_1(middle).pem)
        server.signal(signal.SIGHUP)
        await wait_for_name(server.client_port, "new")


async def test_self_signed_certificate_and_unrelated_ca_are_refused(tmp_path):
    clients = mount(tmp_path / "clients", issue("old", LOOPBACK, issuer=ROOT)).partition(", ca_file")[0]
    routes = mount(tmp_path / "routes", own := issue("route", LOOPBACK, issuer=ROOT))
    config = f'{WATCH}\ntls {{ {clients} }}\ncluster {{ name: C, listen: "127.0.0.1:-1", tls {{ {routes} }} }}'
    async with running_server(OURS, config=config) as server:
        (tmp_path / "routes/ca").write_bytes(issue("unrelated", CA).pem)
        await eventually(lambda: "which is not a trusted CA" in server.log_text(), within_s=WAIT_S)
        (tmp_path / "routes/ca").write_bytes(own.root.pem)
        mount(tmp_path / "clients", issue("temporary", LOOPBACK))
        await eventually(lambda: "it is self-signed" in server.log_text(), within_s=WAIT_S)


async def test_files_are_watched_only_once_the_option_is_set(tmp_path):
    config = f"tls {{ {mount(tmp_path / 'secret', issue('old', LOOPBACK, issuer=ROOT))}, handshake_first: true }}"
    async with running_server(OURS, config=config) as server:
        mount(tmp_path / "secret", issue("second", LOOPBACK, issuer=ROOT))

        async def serves_old():
            return await served_name(server.client_port) == "old"

        await consistently(serves_old, for_s=2.5)
        server.config_path.write_text(f"{server.config_path.read_text()}\n{WATCH}")
        server.signal(signal.SIGHUP)
        await wait_for_name(server.client_port, "second")
        mount(tmp_path / "secret", issue("third", LOOPBACK, issuer=ROOT))
        await wait_for_name(server.client_port, "third")
