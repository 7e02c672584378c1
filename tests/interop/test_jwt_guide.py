"""The procedures of the NATS JWT guide, in one run with `nsc` on three nodes and a leafnode."""

from __future__ import annotations

import sys
from pathlib import Path

import trio

from tests.conftest import Dial
from tests.kit.clusters import cluster_config, wait_for_delivery
from tests.kit.deployments import Deployment, deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.nsc import Nsc, connect_options
from tests.kit.ports import free_ports
from tests.kit.raw_client import Message, RawClient, raw_client
from tests.kit.servers import REPOSITORY, ServerKind
from tests.kit.tools import Tool

NODES = ("n1", "n2", "n3")
LEAF = "leaf"
VIOLATION = "Authorization Violation"
PATIENT = "authorization { timeout: 30 }\n"
"""The default timeout can expire during the lookup of an unknown account."""


class Guide:
    """The servers, and the `nsc` environments of the administrator and of two teams."""

    def __init__(self, servers: Deployment, dial: Dial) -> None:
        self.servers = servers
        self._dial = dial
        self.admin, self.team, self.lab = (Nsc(servers.folder / name) for name in ("admin", "team", "lab"))
        self._ports = {name: free_ports(3) for name in NODES}
        """The client, route and leafnode port of each node."""

    def url(self, node: str, *, for_leafnodes: bool = False) -> str:
        return f"nats://127.0.0.1:{self._ports[node][2 if for_leafnodes else 0]}"

    async def deploy_operator(self) -> None:
        """Start the nodes, or restart them one at a time, with a newly generated configuration."""
        routes = tuple(ports[1] for ports in self._ports.values())
        for name, (client_port, route_port, leaf_port) in self._ports.items():
            config = await self.admin.resolver_config(self.servers.folder / name) + PATIENT
            config += cluster_config(routes=routes, listen=f"127.0.0.1:{route_port}")
            config += f'leafnodes {{ listen: "127.0.0.1:{leaf_port}" }}\nserver_tags: [{name}]\n'
            await self.start(name, config, listen=f"127.0.0.1:{client_port}")
        for name in NODES:
            system = await self.system(name)
            await eventually(lambda system=system: count_is(system, "$SYS.REQ.CLAIMS.LIST", 3), within_s=30)

    async def start(self, name: str, config: str, **options: str) -> None:
        await self.stop(name)
        self.servers.start(name, config, **options)
        await trio.to_thread.run_sync(self.servers.servers[name].wait_ready)

    async def stop(self, name: str) -> None:
        if name in self.servers.servers:
            await trio.to_thread.run_sync(self.servers.servers.pop(name).stop)

    async def push(self, account: str) -> None:
        await self.admin.push(f"-a {account}", servers=len(NODES))

    async def connect(self, node: str, creds: Path | None) -> RawClient:
        client: RawClient = await self._dial(self.servers[node])
        return await client.connect(**({} if creds is None else connect_options(client, creds)))

    async def system(self, node: str) -> JetStreamClient:
        return await JetStreamClient(await self.connect(node, self.admin.creds("SYS", "sys"))).open()

    async def expect_rejected(self, creds: Path, error: str = VIOLATION) -> None:
        """Expect every node to reject these credentials."""

        async def check(node: str) -> None:
            async with raw_client(self.servers[node]) as client:
                await client.send_connect(**connect_options(client, creds))
                await client.expect_err_and_close(error)

        async with trio.open_nursery() as nursery:
            for node in NODES:
                nursery.start_soon(check, node)

    async def expect_working(self, creds: Path, subject: str = "hello") -> None:
        """Expect a user to connect to every node and to receive its messages on the others."""
        publisher, *subscribers = [await self.connect(node, creds) for node in NODES]
        for subscriber in subscribers:
            await wait_for_delivery(publisher, subscriber, subject)
        for client in (publisher, *subscribers):
            await client.aclose()


async def collect(
    system: JetStreamClient, subject: str, body: str = "", *, count: int, within_s: float = 10
) -> list[Message]:
    """Return up to `count` responses to one request."""
    reply, messages = await system.send(subject, body.encode()), []
    with trio.move_on_after(within_s):
        while len(messages) < count:
            message = await system.client.expect_message(within_s + 1)
            messages += [message] if message.subject == reply and message.payload else []
    return messages


async def count_is(system: JetStreamClient, subject: str, count: int) -> bool:
    return len(await collect(system, subject, count=count, within_s=0.5)) == count


async def expect_disconnect(client: RawClient) -> None:
    """Expect the server to close the connection, with or without an error."""
    while item := await client.next_item():
        assert item.startswith(b"-ERR"), item


async def test_jwt_guide(server_kind: ServerKind, dial: Dial, tmp_path: Path) -> None:
    with deployment(server_kind, tmp_path) as servers:
        guide = Guide(servers, dial)
        for procedure in (
            start_without_jwts,
            set_up_centrally,
            sign_the_account_of_a_team,
            let_a_team_serve_itself,
            use_account_signing_keys,
            query_the_system_account,
            connect_leafnodes,
            revoke_a_user,
            connect_accounts,
            replace_the_operator_key,
            lock_out_and_remove_accounts,
        ):
            await procedure(guide)


async def start_without_jwts(guide: Guide) -> None:
    """Accounts in a configuration file are isolated until a reload connects them. One user has an nkey."""
    home = guide.admin.home
    seed, key = (await Tool("nk", home=home).run("-gen", "user", "-pubout")).out.split()
    (home / "b.nk").write_text(seed)

    def accounts(imports: str = "", exports: str = "") -> str:
        return f"""accounts {{
            A {{ users: [{{ user: a, password: a }}], {imports} }}
            B {{ users: [{{ nkey: {key} }}], {exports} }}
        }}"""

    await guide.start("plain", accounts())
    server = guide.servers["plain"]
    nats = Tool("nats", home=home, base_args=["-s", f"127.0.0.1:{server.client_port}", "--nkey", str(home / "b.nk")])
    async with raw_client(server) as subscriber:
        await subscriber.connect(user="a", **{"pass": "a"})
        await subscriber.subscribe(">")
        await nats.run("pub", "foo", "isolated")
        await subscriber.ping_pong()
        connected = accounts("imports: [{stream: {account: B, subject: foo}}]", "exports: [{stream: foo}]")
        guide.servers.reload("plain", f"server_name: plain\n{connected}")
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        await nats.run("pub", "foo", "imported")
        assert (await subscriber.expect_message()).payload == b"imported"
    await guide.stop("plain")


async def set_up_centrally(guide: Guide) -> None:
    admin = guide.admin
    await admin.run("add operator -n DEMO --sys")
    await admin.run(f"edit operator --account-jwt-server-url {guide.url('n1')} --service-url {guide.url('n2')}")
    await guide.deploy_operator()
    await admin.run("add account -n APP")
    await admin.run("add user -a APP -n alice")
    await guide.expect_rejected(admin.creds("APP", "alice"))
    await admin.push("--all", servers=len(NODES))
    await guide.expect_working(admin.creds("APP", "alice"))

    # A new user needs no push, and its limits apply.
    await admin.run("add user -a APP -n small")
    await admin.run("edit user -a APP -n small --payload 5")
    nats = Tool("nats", home=admin.home, base_args=["-s", guide.url("n3"), "--creds", str(admin.creds("APP", "small"))])
    assert "Published 5 bytes" in (await nats.run("pub", "hello", "world")).text
    assert "maximum payload" in (await nats.run("pub", "hello", "hello world", fails=True)).text.lower()


async def sign_the_account_of_a_team(guide: Guide) -> None:
    """The team keeps its account key. The administrator signs the account and sets its limits."""
    admin, team = guide.admin, guide.team
    await team.run("add operator -u", await admin.export("operator"))
    await team.run("add account -n TEAM")
    await team.run("add user -a TEAM -n bob")
    await admin.run("import account --file", await team.export("account -n TEAM"))
    await admin.run("edit account -n TEAM --subscriptions 1")
    await guide.push("TEAM")
    bob = await guide.connect("n2", team.creds("TEAM", "bob"))
    await bob.send(b"SUB a 1\r\nSUB b 2\r\n")
    await bob.expect_err("maximum subscriptions exceeded")
    await bob.aclose()

    await team.run("add export -a TEAM --subject news.>")
    await team.run("add export -a TEAM --subject help --service")
    await admin.run("import account --overwrite --file", await team.export("account -n TEAM"))
    await guide.push("TEAM")
    await guide.expect_working(team.creds("TEAM", "bob"))


async def let_a_team_serve_itself(guide: Guide) -> None:
    """The team gets an operator signing key and a system user, without any private key changing hands."""
    admin, lab = guide.admin, guide.lab
    await lab.run("add operator -u", await admin.export("operator"))
    await admin.run("edit operator --sk", await lab.generate_key("operator"))
    await guide.deploy_operator()
    await lab.run("add operator --force -u", await admin.export("operator"))
    await lab.run("import account --file", await admin.export("account -n SYS"))
    await admin.run("add user -a SYS -n pusher -k", await lab.generate_key("user"))
    await lab.run("import user --file", await admin.export("user -a SYS -n pusher"))

    await lab.run("add account -n LAB")
    await lab.run("add user -a LAB -n carol")
    await lab.push("-a LAB --system-user pusher", servers=len(NODES))
    await guide.expect_working(lab.creds("LAB", "carol"))
    await guide.expect_working(admin.creds("APP", "alice"))

    async def is_pulled() -> bool:
        await admin.run("pull --all")
        return "LAB" in await admin.run("list accounts")

    await eventually(is_pulled, within_s=30)
    assert await admin.describe("account -n LAB") == await lab.describe("account -n LAB")


async def use_account_signing_keys(guide: Guide) -> None:
    admin = guide.admin
    account, plain, scoped = await admin.account_key("APP"), *[await admin.generate_key("account") for _ in range(2)]
    await admin.run(f"edit account -n APP --sk {plain} --sk {scoped}")
    await admin.run(f"edit signing-key -a APP --sk {scoped} --role own --allow-pubsub", "users.{{name()}}.>")
    await guide.push("APP")

    # With the identity key offline, users are issued by signing keys: with nsc, or by a program.
    admin.seed_file(account).rename(admin.home / "offline.nk")
    await admin.run("add user -a APP -n dave -K own")
    program = [sys.executable, REPOSITORY / "examples" / "issue_user.py", "erin", "--account", account]
    erin = admin.home / "erin.creds"
    erin.write_bytes(
        (await trio.run_process([*program, "--signing-key", admin.seed_file(plain)], capture_stdout=True)).stdout
    )
    await guide.expect_working(erin)
    await guide.expect_working(admin.creds("APP", "dave"), "users.dave.x")
    dave = await guide.connect("n2", admin.creds("APP", "dave"))
    await dave.send(b"PUB users.erin.x 0\r\n\r\n")
    await dave.expect_err('Permissions Violation for Publish to "users.erin.x"')

    # A replacement account can take over a signing key, but its users must be issued again.
    await admin.run("add account -n APP2")
    await admin.run(f"edit account -n APP2 --sk {plain}")
    await admin.run("add user -a APP2 -n erin -K", admin.seed_file(plain))
    await guide.push("APP2")

    connected = await guide.connect("n3", erin)
    await admin.run(f"edit account -n APP --rm-sk {plain}")
    await guide.push("APP")
    await expect_disconnect(connected)
    await guide.expect_rejected(erin)
    await guide.expect_working(admin.creds("APP2", "erin"))
    await dave.ping_pong()
    await dave.aclose()
    (admin.home / "offline.nk").rename(admin.seed_file(account))


async def query_the_system_account(guide: Guide) -> None:
    admin, system = guide.admin, await guide.system("n1")
    account = await admin.account_key("APP")
    for endpoint in ("STATSZ", "VARZ", "SUBSZ", "CONNZ", "ROUTEZ", "GATEWAYZ", "LEAFZ", "ACCOUNTZ", "JSZ"):
        responses = [message.json() for message in await collect(system, f"$SYS.REQ.SERVER.PING.{endpoint}", count=3)]
        ids = {
            response["server"]["name"]: response["server"]["id"] for response in responses if "error" not in response
        }
        assert sorted(ids) == list(NODES), endpoint
        (one,) = await collect(system, f"$SYS.REQ.SERVER.{ids['n2']}.{endpoint}", count=1)
        assert one.json()["server"]["name"] == "n2"
    for options in ('{"server_name": "n3"}', '{"cluster": "C", "tags": ["n3"]}'):
        (one,) = await collect(system, "$SYS.REQ.SERVER.PING", options, count=1)
        assert one.json()["server"]["name"] == "n3"

    watcher, remote = await guide.connect("n1", admin.creds("SYS", "sys")), await guide.system("n3")

    async def next_event(subject: str, **client: str) -> None:
        while True:
            message = await watcher.expect_message()
            if message.subject == subject and message.json().get("client", {}).items() >= client.items():
                return

    await watcher.subscribe(f"$SYS.ACCOUNT.{account}.>", sid="1")
    await watcher.subscribe("$SYS.SERVER.*.CLIENT.AUTH.ERR", sid="2")
    await wait_for_delivery(remote.client, watcher, "probe")
    alice = await guide.connect("n3", admin.creds("APP", "alice"))
    await next_event(f"$SYS.ACCOUNT.{account}.CONNECT", name_tag="APP")
    for endpoint in ("SUBSZ", "CONNZ", "LEAFZ", "CONNS", "INFO"):
        (one,) = await collect(system, f"$SYS.REQ.ACCOUNT.{account}.{endpoint}", '{"server_name": "n3"}', count=1)
        assert "error" not in one.json(), endpoint
    await alice.aclose()
    await next_event(f"$SYS.ACCOUNT.{account}.DISCONNECT", name_tag="APP")
    await guide.expect_rejected(admin.home / "erin.creds")
    await next_event(f"$SYS.SERVER.{ids['n3']}.CLIENT.AUTH.ERR")
    await watcher.aclose()


async def connect_leafnodes(guide: Guide) -> None:
    admin, hub = guide.admin, guide.url("n2", for_leafnodes=True)
    alice, system = admin.creds("APP", "alice"), await guide.system("n1")

    def remotes(app_account: str, system_account: str) -> str:
        return f"""leafnodes {{ remotes: [
            {{ url: "{hub}", account: "{app_account}", credentials: "{alice}" }}
            {{ url: "{hub}", account: "{system_account}", credentials: "{admin.creds("SYS", "sys")}" }}
        ] }}\n"""

    async def check(creds: Path | None) -> None:
        inner, outer = await guide.connect("n3", alice), await guide.connect(LEAF, creds)
        await wait_for_delivery(inner, outer, "down")
        await wait_for_delivery(outer, inner, "up")
        await inner.aclose()
        await eventually(lambda: count_is(system, "$SYS.REQ.SERVER.PING", 4), what="the leafnode in the system account")

    await guide.start(LEAF, remotes("$G", "$SYS"))
    await check(None)

    # In operator mode it starts with only the system account, and fetches the others through that remote.
    config = await admin.resolver_config(guide.servers.folder / LEAF, resolver="--nats-resolver-cache") + PATIENT
    await guide.start(LEAF, config + remotes(await admin.account_key("APP"), await admin.account_key("SYS")))
    await eventually(lambda: count_is(system, "$SYS.REQ.CLAIMS.LIST", 4), what="the leafnode's resolver")
    await eventually(lambda: guide.servers[LEAF].log_text().count("Leafnode connection created") >= 2, within_s=30)
    await check(alice)


async def connect_accounts(guide: Guide) -> None:
    admin, team = guide.admin, guide.team
    exporter, importer, token = await admin.account_key("TEAM"), await admin.account_key("APP"), team.home / "token"
    await admin.run("add export -a TEAM --subject secret.> --private")
    await team.run("import account --overwrite --file", await admin.export("account -n TEAM"))
    await team.run(f"generate activation -a TEAM --subject secret.> --target-account {importer} --output-file", token)
    await admin.run(f"add import -a APP --src-account {exporter} --remote-subject news.> --local-subject team.>")
    await admin.run(f"add import -a APP --src-account {exporter} --remote-subject help --service")
    await admin.run("add import -a APP --token", token)
    await guide.push("TEAM")
    await guide.push("APP")
    assert "TEAM" in await admin.run("generate diagram component")

    bob, alice = (
        await guide.connect("n1", team.creds("TEAM", "bob")),
        await guide.connect("n3", admin.creds("APP", "alice")),
    )
    await wait_for_delivery(bob, alice, "news.today", imported_as="team.today")
    await wait_for_delivery(bob, alice, "secret.plan")
    await wait_for_delivery(alice, bob, "help")
    await bob.subscribe("help")
    await alice.subscribe("answer")
    await wait_for_delivery(alice, bob, "help")
    await alice.publish("help", b"question", reply="answer")
    while not (request := await bob.expect_message()).reply:
        pass
    await bob.publish(request.reply, b"42")
    assert (await alice.expect_message()).payload == b"42"

    target = f"-a TEAM --subject secret.> --target-account {importer}"
    await admin.run(f"revocations add-activation {target}")
    assert importer in await admin.run("revocations list-activations -a TEAM --subject secret.>")
    await guide.push("TEAM")
    await alice.subscribe("secret.>", sid="2")
    await alice.subscribe("team.>", sid="3")
    await wait_for_delivery(bob, alice, "news.probe", imported_as="team.probe")
    await bob.send(b"PUB secret.plan 0\r\n\r\nPUB news.marker 0\r\n\r\n")
    while (message := await alice.expect_message()).subject != "team.marker":
        assert message.subject == "team.probe"

    await admin.run(f"revocations delete-activation {target}")
    await admin.run("edit account -n APP --description restored")
    await guide.push("TEAM")
    await guide.push("APP")
    await wait_for_delivery(bob, alice, "secret.plan")
    for client in (alice, bob):
        await client.aclose()


async def revoke_a_user(guide: Guide) -> None:
    admin = guide.admin
    creds = admin.creds("APP", "small")
    clients = [await guide.connect(node, creds) for node in (*NODES, LEAF)]
    await admin.run("revocations add-user -a APP -n small")
    assert (await admin.describe("user -a APP -n small"))["sub"] in await admin.run("revocations list-users -a APP")
    await guide.push("APP")
    for client in clients:
        await client.expect_err_and_close("User Authentication Revoked")
    await guide.expect_rejected(creds)
    await admin.run("revocations delete-user -a APP -n small")
    await guide.push("APP")
    await guide.expect_working(creds)
    await guide.stop(LEAF)


async def replace_the_operator_key(guide: Guide) -> None:
    admin = guide.admin
    alice, carol = admin.creds("APP", "alice"), guide.lab.creds("LAB", "carol")

    # Accounts signed by the old identity are signed again and need a push. Those of a signing key stay valid.
    await admin.run("reissue operator")
    await guide.deploy_operator()
    await guide.expect_rejected(alice)
    await guide.expect_working(carol)
    await admin.push("--all", servers=len(NODES))
    await guide.expect_working(alice)

    # If the old identity becomes a signing key, nothing needs a push. Removing a signing key revokes its accounts.
    await admin.run("reissue operator --convert-to-signing-key")
    await admin.run("edit operator --rm-sk", (await admin.describe("account -n LAB"))["iss"])
    await guide.deploy_operator()
    await guide.expect_working(alice)
    await guide.expect_rejected(carol)


async def lock_out_and_remove_accounts(guide: Guide) -> None:
    admin = guide.admin
    bob, erin = guide.team.creds("TEAM", "bob"), admin.creds("APP2", "erin").rename(admin.home / "removed.creds")
    clients = [await guide.connect(node, bob) for node in NODES]
    await admin.run("edit account -n TEAM --conns 0")
    await guide.push("TEAM")
    for client in clients:
        await client.expect_err_and_close("maximum account active connections exceeded")
    await guide.expect_rejected(bob, "maximum account active connections exceeded")

    clients = [await guide.connect(node, erin) for node in NODES]
    key = await admin.account_key("APP2")
    for name in ("APP2", "LAB"):
        await admin.run(f"delete account -n {name} --force")
    await admin.push("--all --prune", servers=len(NODES))
    for client in clients:
        await client.expect_err_and_close("Account Authentication Expired")
    await guide.expect_rejected(erin)
    assert all((guide.servers.folder / node / f"{key}.jwt.deleted").exists() for node in NODES)
    await guide.expect_working(admin.creds("APP", "alice"))
