"""Repeated blocks in a running node: their effect, and the warnings of `-t`, start-up and reload."""

import signal

from natsfleet.cli.server import Invocation, run_server
from tests.kit.eventually import eventually
from tests.kit.servers import ServerKind, running_server

CONFIG = """
fleet { client_token: first-secret }
fleet { client_token: second-secret }
fleet { auto_finalize: true }
"""
WARNING = '"client_token" replaces the value at '


async def is_admitted(dial, server, token):
    client = await dial(server)
    await client.send(b'CONNECT {"verbose":false,"auth_token":"%b"}\r\nPING\r\n' % token)
    return (await client.next_item()).startswith(b"PONG")


def count_warnings(server):
    return sum("[WRN]" in line and WARNING in line for line in server.log_text().splitlines())


async def test_the_token_of_an_earlier_block_protects_the_port(dial):
    async with running_server(ServerKind.NATSFLEET, config=CONFIG) as server:
        await eventually(lambda: count_warnings(server) == 1)
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        assert count_warnings(server) == 2
        server.write_config(CONFIG.replace("client_token", "client_tokn"))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Failed to reload server configuration" in server.log_text())
        admitted = [await is_admitted(dial, server, token) for token in (b"", b"first-secret", b"second-secret")]
        assert admitted == [False, False, True]
        assert "-secret" not in server.log_text()


async def test_two_spellings_of_a_block_both_apply(server_kind, dial):
    config = "accounts { A { users: [{user: a, password: p}] } }\nAccounts { B { users: [{user: b, password: p}] } }"
    async with running_server(server_kind, config=config) as server:
        for user in (b"a", b"b"):
            client = await dial(server)
            await client.send(b'CONNECT {"verbose":false,"user":"%b","pass":"p"}\r\nPING\r\n' % user)
            await client.expect(b"PONG\r\n")


def test_the_check_prints_the_warning_and_succeeds(tmp_path, capsys):
    (path := tmp_path / "node.conf").write_text(CONFIG)
    assert run_server(["-t", "-c", str(path)], Invocation(program="natsfleet", argv=(), environ={})) == 0
    warning, verdict = capsys.readouterr().err.splitlines()
    assert warning == f"{path}:3:9: {WARNING}{path}:2:9"
    assert "is valid" in verdict
