"""`{{account-hash()}}`, `{{account-hash-import()}}` and `{{account-hash-leaf-remote()}}`, which nats-server 2.15.1 lacks."""

import pytest

from natsfleet.shared.wire.base62 import short_hash
from tests.kit.jwts import Issuer
from tests.kit.leafnode_peer import fake_hub, leaf_peer
from tests.kit.servers import ServerKind, expect_start_failure, running_server
from tests.kit.tenants import full_resolver, log_in, log_in_to_system, push

OURS = ServerKind.NATSFLEET
OWN, IMPORT, REMOTE = "{{account-hash()}}", "{{account-hash-import()}}", "{{account-hash-leaf-remote()}}"
A, B, GLOBAL = "NUmM6cRx", "b2oh2L6w", "szMpdrwD"
CONFIG = f"""
mappings {{ "g.{OWN}": "global" }}
accounts {{
  A {{
    users: [{{user: a, password: a}}]
    mappings {{ "from.{OWN}.*": "news.{{{{Account-Hash()}}}}.$1", w: [{{ dest: "news.{OWN}.w", weight: 100 }}] }}
    exports: [{{ stream: "news.{OWN}.>" }}, {{ service: "ask.{OWN}.*" }}]
  }}
  B {{
    users: [{{user: b, password: b}}]
    imports: [
      {{ stream: {{ account: A, subject: "news.{IMPORT}.>" }}, prefix: "{OWN}" }}
      {{ service: {{ account: A, subject: "ask.{IMPORT}.{OWN}" }}, to: "ask.{IMPORT}" }}
    ]
  }}
}}
authorization {{ users: [{{user: g, password: g}}] }}
"""


async def test_mappings_exports_and_imports(login):
    async with running_server(OURS, config=CONFIG) as server:
        a, b, g = [await login(server, user=name, **{"pass": name}) for name in "abg"]
        await a.subscribe("ask.>")
        await b.subscribe("*.news.>")
        await g.subscribe("*")
        for published, last in ((f"from.{A}.x", "x"), ("w", "w")):
            await a.publish(published)
            assert (await b.expect_message()).subject == f"{B}.news.{A}.{last}"
        await b.publish(f"ask.{A}")
        assert (await a.expect_message()).subject == f"ask.{A}.{B}"
        await g.send(f"PUB g.{GLOBAL} 0\r\n\r\n".encode())
        assert (await g.expect_message()).subject == "global"


async def test_account_jwts(dial):
    exporter, importer = Issuer("account"), Issuer("account")
    async with running_server(OURS, config=full_resolver({})) as server:
        system = await log_in_to_system(await dial(server))
        exports = [{"subject": f"news.{OWN}", "type": "stream"}]
        await push(system, exporter, exports=exports, mappings={f"from.{OWN}": [{"subject": f"news.{OWN}"}]})
        imported = {"account": exporter.public, "subject": f"news.{IMPORT}", "local_subject": f"to.{OWN}"}
        await push(system, importer, imports=[imported | {"type": "stream"}])
        publisher, subscriber = [await log_in(await dial(server), each) for each in (exporter, importer)]
        await subscriber.subscribe("to.*")
        await publisher.publish(f"from.{short_hash(exporter.public)}")
        assert (await subscriber.expect_message()).subject == f"to.{short_hash(importer.public)}"


async def test_deny_rules_of_a_remote(login):
    async with fake_hub() as hub:
        rules = f'deny_exports: ["out.{OWN}", "out.{REMOTE}"], deny_imports: ["in.{OWN}", "in.{REMOTE}"]'
        config = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{hub.port}", {rules} }}] }}'
        async with running_server(OURS, config=config) as server:
            link, connect = await hub.accept_and_handshake(remote_account="A")
            assert connect["deny_pub"] == [f"in.{GLOBAL}", f"in.{REMOTE}"]
            await link.send(b"LS+ out.*\r\n")
            await link.read_until_pong()
            client = await login(server)
            await client.subscribe("in.*")
            for token in (GLOBAL, A, B):
                await client.publish(f"out.{token}")
                await link.send(f"LMSG in.{token} 0\r\n\r\n".encode())
            assert await link.message() == (f"LMSG out.{B} 0".encode(), b"")
            assert (await client.expect_message()).subject == f"in.{B}"


async def test_hub_that_names_no_account_is_refused_if_a_rule_needs_it():
    async with fake_hub() as hub:
        config = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{hub.port}", deny_exports: "out.{REMOTE}" }}] }}'
        async with running_server(OURS, config=config):
            link, _ = await hub.accept_and_handshake(remote_account=None)
            assert (await link.line()).startswith(b"-ERR 'the hub has not named its account")


async def test_hub_expands_the_rules_of_a_leafnode(login):
    async with running_server(OURS, config='leafnodes { listen: "127.0.0.1:-1" }') as server, leaf_peer(server) as leaf:
        await leaf.join(remote_account="A", deny_pub=[f"in.{OWN}", f"in.{REMOTE} queue", f"in.{REMOTE}"])
        await leaf.send(b"LS+ in.*\r\n")
        await leaf.read_until_pong()
        client = await login(server)
        for token in (GLOBAL, A, B):
            await client.publish(f"in.{token}")
        assert await leaf.message() == (f"LMSG in.{B} 0".encode(), b"")


@pytest.mark.parametrize(
    ("config", "error"),
    [
        (f'accounts {{ A {{ exports: [{{ stream: "a.{IMPORT}" }}] }} }}', f"not available in this context in {IMPORT}"),
        (f'mappings {{ "a.{REMOTE}": b }}', f"not available in this context in {REMOTE}"),
        (f'mappings {{ "a{OWN}": b }}', f"the function must be a whole token in a{OWN}"),
        (
            f'authorization {{ users: [{{ user: u, password: p, permissions: {{ publish: {{ deny: "a.{OWN}" }} }} }}] }}',
            f"not available in this context in {OWN}",
        ),
        ('mappings { "a.{{account-hash(1)}}": b }', "too many arguments passed to the function in {{account-hash(1)}}"),
        (
            f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:1", deny_exports: "a.{IMPORT}" }}] }}',
            f"not available in this context in {IMPORT}",
        ),
    ],
)
def test_function_without_a_value_is_refused(config, error):
    code, output = expect_start_failure(OURS, config=config, args=["-t"])
    assert code == 1 and error in output, output
