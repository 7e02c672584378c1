"""Each tool that connects to NATS, with each way to log in and to use TLS, and with each mistake."""

import json
import socket
import time
from contextlib import suppress
from typing import NamedTuple

import pytest
import trio

from tests.kit import jwts
from tests.kit.certificates import CertificateAuthority
from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind, find_natsfleet
from tests.kit.tools import Tool, find_tool
from tests.operations.host import tcp_server
from tests.topology.layouts import UNLIMITED_JETSTREAM

SECRET = "never-printed"
CAUSE_WITHIN_S = 15
TOOLS = ("admin", "redrive", "migrate")
REACHED = {"admin": "system account is reachable", "redrive": "stream not found", "migrate": "has no streams"}
"""What each tool says once it has logged in and got an answer."""
OPERATOR, SYSTEM, ACCOUNT = jwts.Issuer("operator"), jwts.Issuer("account"), jwts.Issuer("account")
KEYS = {"sys": jwts.Issuer("user"), "app": jwts.Issuer("user")}
RESTRICTED = '{ subscribe: "_own.>" }'


class Lab(NamedTuple):
    servers: object
    folder: object

    def port(self, name):
        return self.servers[name].client_port


def accounts(extra=""):
    def users(name):
        return (
            f'[{{user: {name}, password: "{SECRET}"}}, {{nkey: {KEYS[name].public}}}, {{user: "CN={name}"}}, '
            f'{{user: own{name}, password: "{SECRET}", permissions: {RESTRICTED}}}, '
            f'{{user: mute{name}, password: "{SECRET}", permissions: {{ publish: nothing }}}}]'
        )

    return f"accounts {{ APP {{ {extra} users: {users('app')} }}, SYS {{ users: {users('sys')} }} }}\nsystem_account: SYS\n"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tools")
    for name in ("ca", "other", "servers"):
        (folder / name).mkdir()
    authority = CertificateAuthority(folder / "ca")
    (folder / "other.pem").write_bytes(CertificateAuthority(folder / "other", name="other").ca_file.read_bytes())
    (folder / "ca.pem").write_bytes(authority.ca_file.read_bytes())
    server = authority.issue_server()
    for name, account in (("sys", SYSTEM), ("app", ACCOUNT)):
        certificate = authority.issue(name, subject=(("CN", name),))
        (folder / f"{name}.pem").write_bytes(certificate.cert_file.read_bytes())
        (folder / f"{name}.key").write_bytes(certificate.key_file.read_bytes())
        (folder / f"{name}.nk").write_text(f"{KEYS[name].seed}\r\n", encoding="utf-8-sig")
        creds = jwts.format_creds_file(KEYS[name], jwts.user_jwt(KEYS[name], account))
        (folder / f"{name}.creds").write_text(creds.replace("\n", "\r\n"), encoding="utf-16")
    pair = f'cert_file: "{server.cert_file}", key_file: "{server.key_file}", timeout: 10'
    users = accounts("jetstream: enabled,")
    preload = {
        SYSTEM: jwts.account_jwt(SYSTEM, OPERATOR),
        ACCOUNT: jwts.account_jwt(ACCOUNT, OPERATOR, limits=UNLIMITED_JETSTREAM),
    }
    configs = {
        "plain": users,
        "tls": f"{users}tls {{ {pair} }}",
        "optional": f"{users}tls {{ {pair} }}\nallow_non_tls: true",
        "first": f"{users}tls {{ {pair}, handshake_first: true }}",
        "mutual": f'{users}tls {{ {pair}, ca_file: "{authority.ca_file}", verify_and_map: true }}',
        "operator": jwts.operator_config(OPERATOR, system_account=SYSTEM.public)
        + jwts.resolver_preload_config(preload),
    }
    with deployment(ServerKind.NATSFLEET, folder / "servers") as servers:
        for name, config in configs.items():
            servers.start(name, f"{config}\n{servers.jetstream(name)}")
        yield Lab(servers, folder)


def command(tool, node, url, flags):
    """`ROLE` stands for the system user in `admin`, and for an application's user in the others."""
    if tool == "migrate":
        sided = [f"--{side}-{flag[2:]}" for side in ("from", "to") for flag in flags]
        words = ["migrate", f"--from={url}", f"--to={url}", *sided]
    else:
        words = [tool, *(["check", node] if tool == "admin" else ["DEAD"]), f"--server={url}", *flags]
    return [word.replace("ROLE", "sys" if tool == "admin" else "app") for word in words]


async def run_tool(folder, tool, node, url, flags, *, fails):
    started_s = time.monotonic()
    words = command(tool, node, url, flags)
    text = (await Tool(find_natsfleet(), home=folder).run(*words, fails=fails)).text
    assert "Traceback" not in text and SECRET not in text and KEYS["app"].seed not in text, text
    assert time.monotonic() - started_s < CAUSE_WITHIN_S, text
    return text


LOGIN = f"ROLE:{SECRET}@127.0.0.1"
WORKING = {
    "password in the URL": ("plain", f"nats://{LOGIN}", []),
    "nkey": ("plain", "127.0.0.1", ["--nkey=ROLE.nk"]),
    "credentials file": ("operator", "localhost", ["--creds=ROLE.creds"]),
    "inbox prefix": ("plain", "127.0.0.1", ["--user=ownROLE", f"--password={SECRET}", "--inbox-prefix=_own"]),
    "TLS that the server demands": ("tls", f"nats://{LOGIN}", ["--ca=ca.pem"]),
    "TLS that the server only offers": ("optional", f"tls://{LOGIN}", ["--tlsca=ca.pem"]),
    "TLS first": ("first", f"tls://{LOGIN}", ["--ca=ca.pem", "--tlsfirst"]),
    "client certificate": ("mutual", "tls://localhost", ["--ca=ca.pem", "--cert=ROLE.pem", "--key=ROLE.key"]),
}
MISTAKES = {
    "wrong password": ("plain", f"ROLE:{SECRET}!@127.0.0.1", [], "Authorization Violation"),
    "no credentials": ("operator", "127.0.0.1", [], "no credentials were given"),
    "seed in place of credentials": ("operator", "127.0.0.1", ["--creds=ROLE.nk"], "holds no user JWT"),
    "missing file": ("plain", "127.0.0.1", ["--nkey=missing.nk"], "missing.nk"),
    "TLS URL without TLS": ("plain", f"tls://{LOGIN}", [], "does not offer it"),
    "CA without TLS": ("plain", f"nats://{LOGIN}", ["--ca=ca.pem"], "does not offer it"),
    "TLS first without TLS": ("plain", f"nats://{LOGIN}", ["--tlsfirst"], "starting TLS"),
    "other CA": ("tls", f"tls://{LOGIN}", ["--ca=other.pem"], "certificate is not trusted"),
    "no CA": ("optional", f"tls://{LOGIN}", [], "certificate is not trusted"),
    "key in place of a CA": ("tls", f"tls://{LOGIN}", ["--ca=ROLE.key"], ".key"),
    "no client certificate": ("mutual", "tls://127.0.0.1", ["--ca=ca.pem"], "client certificate"),
    "forbidden inbox": ("plain", f"own{LOGIN}", [], "inbox prefix"),
    "forbidden request": ("plain", f"mute{LOGIN}", [], "Permissions Violation for Publish"),
    "WebSocket URL": ("plain", f"ws://{LOGIN}", [], "nats:// or tls://"),
    "unknown context": ("plain", "127.0.0.1", ["--context=nowhere"], "no context 'nowhere'"),
}


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize("mode", WORKING)
async def test_tool_logs_in(lab, tool, mode):
    node, host, flags = WORKING[mode]
    text = await run_tool(lab.folder, tool, node, f"{host}:{lab.port(node)}", flags, fails=tool != "admin")
    assert REACHED[tool] in text


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize("mistake", MISTAKES)
async def test_mistake_is_named(lab, tool, mistake):
    node, host, flags, cause = MISTAKES[mistake]
    assert cause in await run_tool(lab.folder, tool, node, f"{host}:{lab.port(node)}", flags, fails=True)


async def test_server_that_waits_for_tls_is_recognized(lab):
    url = f"tls://{LOGIN}:{lab.port('first')}"
    assert REACHED["admin"] in await run_tool(lab.folder, "admin", "first", url, ["--ca=ca.pem"], fails=False)


async def test_wrong_domain_is_named(lab):
    url = f"{LOGIN}:{lab.port('plain')}"
    assert "check the domain" in await run_tool(lab.folder, "redrive", "", url, ["--domain=nowhere"], fails=True)


async def test_closed_and_silent_ports_are_named(tmp_path):
    closed = f"{LOGIN}:{free_ports(1)[0]}"
    assert "connection refused" in await run_tool(tmp_path, "admin", "n1", closed, [], fails=True)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"{LOGIN}:{silent.getsockname()[1]}"
        text = (await Tool(find_natsfleet(), home=tmp_path).run(*command("admin", "n1", url, []), fails=True)).text
    assert "timed out after 12 s" in text and "sends no INFO" in text


@pytest.mark.parametrize("tool", TOOLS)
async def test_nothing_is_sent_to_a_server_without_tls(tmp_path, tool):
    heard = []

    def serve(link):
        link.sendall(b'INFO {"auth_required":true}\r\n')
        with suppress(OSError):
            heard.append(link.recv(1 << 16))

    with tcp_server(("127.0.0.1", 0), serve) as port:
        await run_tool(tmp_path, tool, "n1", f"tls://{LOGIN}:{port}", [], fails=True)
        await eventually(lambda: heard)
    assert heard == [b""]


async def test_selected_context_applies_only_to_its_own_server(lab, tmp_path):
    url, natsfleet = f"127.0.0.1:{lab.port('first')}", Tool(find_natsfleet(), home=tmp_path)
    login = ["--user=sys", f"--password={SECRET}", f"--tlsca={lab.folder}/ca.pem", "--tlsfirst"]
    await Tool(find_tool("nats"), home=tmp_path).run("context", "add", "ops", f"--server={url}", *login, "--select")
    result = json.loads((await natsfleet.run("admin", "check", "first", "--json")).out)
    assert result["ok"] and result["server_id"] in lab.servers["first"].log_text()
    elsewhere = ("admin", "check", "plain", f"--server=127.0.0.1:{lab.port('plain')}", "--json")
    assert "no credentials" in json.loads((await natsfleet.run(*elsewhere, fails=True)).out)["error"]


async def test_environment_names_the_login(lab):
    variables = {"NATS_URL": f"127.0.0.1:{lab.port('plain')}", "NATS_NKEY": "sys.nk", "NATS_TOKEN": "of the clients"}
    await trio.run_process([find_natsfleet(), "admin", "check", "plain"], env=variables, cwd=lab.folder)


async def test_status_and_health_report_a_store_that_cannot_be_decrypted(fleet, tmp_path):
    natsfleet, data = Tool(find_natsfleet(), home=tmp_path), tmp_path / "data/cluster/n1"
    config = f'jetstream {{ store_dir: "{data}", key: $JS_KEY }}\nfleet {{ data_dir: "{data}" }}'
    fleet.start("n1", config, more_environment={"JS_KEY": '"a phrase, quoted"'})
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("S")
    await natsfleet.run(
        "server", "-p", "-1", "-n", "n2", "-c", write(tmp_path, config.replace("$JS_KEY", "k")), fails=True
    )
    [node] = [each for each in await read_status(natsfleet) if each["run_dir"].startswith("data/")]
    assert (node["name"], node["pid"], node["ready"]) == ("n1", fleet["n1"].pid, True)
    fleet["n1"].stop()
    store = [find_natsfleet(), "store", "verify", str(data), "--json"]
    report = await trio.run_process(store, env={"JS_KEY": '"a phrase, quoted"'}, capture_stdout=True)
    assert [stream["stream"] for stream in json.loads(report.stdout)["streams"]] == ["S"]

    fleet.start("n1", config, more_environment={"JS_KEY": "wrong"}, monitoring=True)
    url = f"http://127.0.0.1:{fleet['n1'].port('monitoring')}"
    assert "jetstream_node not ready: " in (await natsfleet.run("status", str(data), fails=True)).text
    assert "JetStream" in (await natsfleet.run("health", url, fails=True)).text


def write(folder, config):
    (path := folder / "second.conf").write_text(config)
    return str(path)


async def read_status(natsfleet):
    result = await trio.run_process(
        [find_natsfleet(), "status", "--json"], cwd=natsfleet.home, capture_stdout=True, check=False
    )
    return json.loads(result.stdout)["nodes"]
