"""Check that natsfleet and nats-server give each CONNECT the same error, user and account.

The servers listen on free loopback ports.
"""

from __future__ import annotations

import base64
import json
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

import pytest

from natsfleet.router.auth.authenticate import authenticate, authenticate_without_connect
from natsfleet.router.auth.connect_options import parse_connect_options
from natsfleet.router.auth.directory import ConnectionType, ListenerKind, compile_directory
from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.router.auth.result import AuthContext, Authorized, CheckPassword, Rejected
from natsfleet.shared.config.options.accounts import AccountOptions
from natsfleet.shared.config.options.authorization import AuthorizationOptions, UserOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity import nkeys
from natsfleet.shared.identity.nkeys import KeyKind
from natsfleet.shared.identity.passwords import matches_bcrypt
from tests.kit.eventually import eventually_blocking

SEED = nkeys.generate(KeyKind.USER, entropy=bytes(range(32)))
NKEY = nkeys.public_key(SEED)
HASH = "$2a$04$BhCc0hDYR1DFXcLSnHAM9efhPEdwJfhbNyejm2pBzrEPNbYnA5hJ6"  # hash of "pw"
DEADLINE_S = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One configuration, as file contents and as the equivalent options.

    No case sets `no_auth_user` to a user with a hashed password: nats-server then uses the hash as the password and
    rejects the client.
    """

    name: str
    text: str
    options: Options


def _users(*users: UserOptions, **options: Any) -> Options:
    return Options(authorization=AuthorizationOptions(users=users), **options)


ALICE, BOB = UserOptions(user="a", password="p"), UserOptions(user="b", password="p", connection_types=("MQTT",))
CASES = (
    Case(name="open", text="", options=Options()),
    Case(
        name="single user",
        text="authorization {user: a, password: p}",
        options=Options(authorization=AuthorizationOptions(user="a", password="p")),
    ),
    Case(
        name="hashed single user",
        text=f'authorization {{user: a, password: "{HASH}"}}',
        options=Options(authorization=AuthorizationOptions(user="a", password=HASH)),
    ),
    Case(
        name="token",
        text="authorization {token: p}",
        options=Options(authorization=AuthorizationOptions(token="p")),
    ),
    Case(
        name="users and an nkey",
        text=(
            f"authorization {{users: [{{user: a, password: p}}, {{user: b, password: p, connection_types: [MQTT]}}, "
            f'{{nkey: {NKEY}}}, {{user: h, password: "{HASH}"}}, {{user: n}}]}}'
        ),
        options=_users(ALICE, BOB, UserOptions(nkey=NKEY), UserOptions(user="h", password=HASH), UserOptions(user="n")),
    ),
    Case(
        name="no_auth_user",
        text="no_auth_user: a\nauthorization {users: [{user: a, password: p}, {user: n}]}",
        options=_users(ALICE, UserOptions(user="n"), no_auth_user="a"),
    ),
    Case(
        name="no_auth_user by nkey",
        text=f"no_auth_user: {NKEY}\nauthorization {{users: [{{nkey: {NKEY}}}, {{user: n}}]}}",
        options=_users(UserOptions(nkey=NKEY), UserOptions(user="n"), no_auth_user=NKEY),
    ),
    Case(
        name="accounts",
        text="accounts {A {users: [{user: a, password: p}]}, B {users: [{user: n}]}}",
        options=Options(
            accounts=(
                AccountOptions(name="A", users=(ALICE,)),
                AccountOptions(name="B", users=(UserOptions(user="n"),)),
            )
        ),
    ),
    Case(
        name="required proxy",
        text="authorization {proxy_required: true, users: [{user: a, password: p, proxy_required: true}, {user: n}]}",
        options=Options(
            authorization=AuthorizationOptions(
                proxy_required=True,
                users=(UserOptions(user="a", password="p", proxy_required=True), UserOptions(user="n")),
            )
        ),
    ),
)
CONNECTS = (
    None,
    "{}",
    "null",
    '{"user":"a","pass":"p"}',
    '{"USER":"a","Pass":"p"}',
    '{"user":"a","pass":"x"}',
    '{"user":"a","pass":"pw"}',
    '{"user":"a"}',
    '{"user":"b","pass":"p"}',
    '{"user":"h","pass":"pw"}',
    '{"user":"h","pass":"p"}',
    '{"user":"n"}',
    '{"user":"n","pass":"x"}',
    '{"user":"p"}',
    '{"pass":"p"}',
    '{"auth_token":"p"}',
    '{"auth_token":"x","user":"n"}',
    '{"nkey":"%(nkey)s","sig":"%(sig)s"}',
    '{"nkey":"%(nkey)s"}',
    '{"nkey":"%(nkey)s","sig":"AAAA","user":"a","pass":"p"}',
    '{"nkey":"UX","user":"a","pass":"p"}',
    '{"user":"a","pass":"p","protocol":2}',
    '{"user":"a","pass":"p","no_responders":true}',
    '{"user":"a","pass":"p","no_responders":true,"headers":true}',
    '{"user":"a","pass":"p","account":"X"}',
    '{"user":"a","pass":"p","new_account":true}',
    '{"user":"a","pass":"p","protocol":"1"}',
    '{"user":1}',
    "[]",
    "{",
)


@contextmanager
def run_nats_server(text: str, directory: Path) -> Iterator[tuple[int, str]]:
    """Run nats-server with this configuration, and yield its client port and monitoring URL."""
    (directory / "nats.conf").write_text(text)
    program = Path(sys.executable).parent / "nats-server"
    arguments = ["-c", "nats.conf", "-a", "127.0.0.1", "-p", "-1", "-m", "-1", "--ports_file_dir", str(directory)]
    with open(directory / "log", "w") as log:
        process = subprocess.Popen([program, *arguments], cwd=directory, stdout=log, stderr=log)
    try:
        ports = json.loads(_wait_for_ports_file(directory, process))
        yield int(ports["nats"][0].rpartition(":")[2]), ports["monitoring"][0]
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


def _wait_for_ports_file(directory: Path, process: subprocess.Popen[bytes]) -> str:
    def read_ports() -> str:
        assert process.poll() is None, (directory / "log").read_text()
        return "".join(path.read_text() for path in directory.glob("*.ports"))

    return eventually_blocking(
        read_ports, within_s=DEADLINE_S, poll_s=0.01, error=lambda: AssertionError((directory / "log").read_text())
    )


def nats_server_outcome(port: int, monitor: str, connect: str | None) -> tuple[str, str, str, str]:
    """Return nats-server's result for a CONNECT: -ERR text, close reason, user and account."""
    with socket.create_connection(("127.0.0.1", port), timeout=DEADLINE_S) as sock:
        stream = sock.makefile("rb")
        info = json.loads(stream.readline()[5:])
        signature = nkeys.sign(SEED, info.get("nonce", "").encode())
        if connect is not None:
            line = _fill_template(connect, signature)
            sock.sendall(b"CONNECT " + line + b"\r\n")
        sock.sendall(b"PING\r\n")
        response = _read_line(stream)
        while response == b"+OK\r\n":
            response = _read_line(stream)
        if response == b"PONG\r\n":
            connection = _find_connection(monitor, cid=info["client_id"], state="open")
            return "", "", connection.get("authorized_user", ""), connection.get("account", "$G")
    connection = _find_connection(monitor, cid=info["client_id"], state="closed")
    return response.decode()[6:-3] if response else "", connection["reason"], connection.get("authorized_user", ""), ""


def _read_line(stream: IO[bytes]) -> bytes:
    """Read a line, treating the reset that may follow a rejection as EOF."""
    try:
        return stream.readline()
    except ConnectionResetError:
        return b""


def _find_connection(monitor: str, *, cid: int, state: str) -> dict[str, Any]:
    deadline = time.monotonic() + DEADLINE_S
    while time.monotonic() < deadline:
        with urllib.request.urlopen(f"{monitor}/connz?auth=1&state={state}&limit=9999") as response:
            for connection in json.load(response)["connections"]:
                if connection["cid"] == cid:
                    return dict(connection)
    raise AssertionError(f"connection {cid} is not {state}")


def _fill_template(connect: str, signature: bytes) -> bytes:
    sig = base64.urlsafe_b64encode(signature).rstrip(b"=").decode()
    return connect.replace("%(nkey)s", NKEY).replace("%(sig)s", sig).encode()


def natsfleet_outcome(options: Options, connect: str | None) -> tuple[str, str, str, str]:
    """Return natsfleet's result for a CONNECT, in the same form."""
    directory = compile_directory(options, synthetic_secret="a1B2c3D4")
    nonce = b"sJhy2Ohtc3T10-0" if directory.nonce_required else b""
    context = AuthContext(
        listener=ListenerKind.CLIENT, connection_type=ConnectionType.STANDARD, nonce=nonce, remote_ip="127.0.0.1"
    )
    if connect is None:
        verdict = authenticate_without_connect(context=context, directory=directory)
    else:
        try:
            connect_options = parse_connect_options(_fill_template(connect, nkeys.sign(SEED, nonce)))
        except MalformedConnectError:
            return "", "Protocol Violation", "", ""
        verdict = authenticate(connect_options=connect_options, context=context, directory=directory)
    match verdict:
        case CheckPassword(hash=stored, password=password, on_success=then, on_failure=otherwise):
            final: Authorized | Rejected = then if matches_bcrypt(stored=stored, provided=password) else otherwise
        case _:
            final = verdict
    if isinstance(final, Authorized):
        return "", "", final.identity.user_id, final.account.name
    return final.err_text or "", final.close_reason.text, final.identity.user_id, ""


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_connect_outcome_matches_nats_server(case: Case, tmp_path: Path) -> None:
    with run_nats_server(case.text, tmp_path) as (port, monitor):
        mismatches = {}
        for connect in CONNECTS:
            expected, actual = nats_server_outcome(port, monitor, connect), natsfleet_outcome(case.options, connect)
            malformed = actual[1] == "Protocol Violation"  # no user is parsed from a malformed CONNECT
            if expected != actual and not (malformed and expected[:2] == actual[:2]):
                mismatches[connect] = (expected, actual)
    assert mismatches == {}
