"""Client authentication: passwords, tokens, bcrypt, nkeys, no_auth_user, connection types and timeouts."""

from __future__ import annotations

import base64
import json
import re
import struct
from typing import Any

import nkeys
import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, expect_start_failure
from tests.kit.user_keys import UserKey, encode_base64url

KEY, OTHER_KEY, PROXY_KEY = UserKey(), UserKey(), UserKey()
HASH_2A = "$2a$04$UAhiQr8lEzkKKeEFkvo84.xJb/dzeeEWP.ToJ1gStLa2sMlNyBRL6"  # bcrypt("hashed")
HASH_2B = "$2b$04$EQk83LvWMPR5ayadwxLiGeEZdfO2qes/W3FXuCyVbZ7hMML/8szgG"  # bcrypt("hashed")
TOKEN_HASH = "$2a$04$CS2gsaPPWmZDP6lDI3vWkuiFYzm55Q2V448EveLzy7pqZp2YKD7vS"  # bcrypt("token")

USERS = f"""
authorization {{ users: [
  {{ user: plain, password: secret }}
  {{ username: two_a, pass: "{HASH_2A}" }}
  {{ user: two_b, password: "{HASH_2B}" }}
  {{ user: only_ws, password: p, allowed_connection_types: [WEBSOCKET] }}
  {{ user: no_password }}
] }}
"""
SINGLE = "authorization { user: single, password: s3cret }"
TOKEN = 'authorization { token: "t0ken" }'
HASHED_TOKEN = f'authorization {{ token: "{TOKEN_HASH}" }}'
NKEY = f"authorization {{ users: [ {{ nkey: {KEY.public} }}, {{ user: u, password: p }} ] }}"
ACCOUNTS = f"""
accounts {{
  A {{ users: [ {{ user: a, password: pa }} ] }}
  B {{ users: [ {{ user: b, password: pb }}, {{ nkey: {KEY.public} }} ] }}
  SYS {{ users: [ {{ user: admin, password: ps }} ] }}
}}
system_account: SYS
no_auth_user: a
"""


def user(name: str, password: str) -> dict[str, str]:
    """Build the CONNECT fields for a password login."""
    return {"user": name, "pass": password}


async def expect_accepted(server: Server, dial: Dial, **options: Any) -> RawClient:
    client: RawClient = await dial(server)
    return await client.connect(protocol=1, **options)


async def expect_rejected(server: Server, dial: Dial, **options: Any) -> None:
    client: RawClient = await dial(server)
    await client.send_connect(verbose=False, **options)
    await client.expect_err_and_close("Authorization Violation")


async def test_no_nonce_when_only_passwords_are_configured(shared_server: StartServer, dial: Dial) -> None:
    c = await dial(shared_server(USERS))
    assert "nonce" not in c.info
    assert c.info["auth_required"] is True
    assert re.fullmatch("N[A-Z2-7]{55}", c.info["server_id"])
    assert re.fullmatch("X[A-Z2-7]{55}", c.info["xkey"])


async def test_nonce_is_unique_per_connection(shared_server: StartServer, dial: Dial) -> None:
    nonces = {(await dial(shared_server(NKEY))).info["nonce"] for _ in range(5)}
    assert len(nonces) == 5
    assert all(re.fullmatch("[A-Za-z0-9_-]{15}", nonce) for nonce in nonces)


async def test_nonce_is_sent_when_a_proxy_is_trusted(shared_server: StartServer, dial: Dial) -> None:
    c = await dial(shared_server(f"proxies {{ trusted: [ {{ key: {PROXY_KEY.public} }} ] }}"))
    assert len(c.info["nonce"]) == 15
    assert "auth_required" not in c.info


async def test_no_auth_user_needs_no_connect(shared_server: StartServer, dial: Dial) -> None:
    c = await dial(shared_server(ACCOUNTS))
    assert "auth_required" not in c.info
    await c.send(b"PING\r\nSUB early 1\r\n")
    await c.expect(b"PONG\r\n+OK\r\n")
    later = await expect_accepted(shared_server(ACCOUNTS), dial)
    assert later.info["remote_account"] == "A"
    assert later.info["auth_required"] is True
    await later.publish("early", b"same account")
    await c.expect(b"MSG early 1 12\r\nsame account\r\n")


async def test_connect_info_reports_account(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(ACCOUNTS)
    b = await expect_accepted(server, dial, **user("b", "pb"))
    assert (b.info["connect_info"], b.info["remote_account"]) == (True, "B")
    assert "acc_is_sys" not in b.info
    admin = await expect_accepted(server, dial, **user("admin", "ps"))
    assert (admin.info["remote_account"], admin.info["acc_is_sys"]) == ("SYS", True)


async def test_first_operation_must_be_connect(shared_server: StartServer, dial: Dial) -> None:
    c = await dial(shared_server(USERS))
    await c.send(b"PING\r\n")
    await c.expect_err_and_close("Authorization Violation")


async def test_auth_timeout_is_configurable(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server("authorization { user: u, password: p, timeout: 1 }")
    started = trio.current_time()
    c = await dial(server)
    await c.expect_err_and_close("Authentication Timeout")
    assert trio.current_time() - started > 0.8


async def test_account_field_is_rejected(shared_server: StartServer, dial: Dial) -> None:
    await expect_rejected(shared_server(ACCOUNTS), dial, **user("a", "pa"), account="A")


async def test_second_connect_moves_to_another_account(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(ACCOUNTS)
    in_b = await expect_accepted(server, dial, **user("b", "pb"))
    await in_b.subscribe("moved")
    c = await expect_accepted(server, dial, **user("a", "pa"))
    await c.subscribe("moved")
    await c.send_connect(**user("b", "pb"))
    await c.publish("moved")
    await in_b.expect(b"MSG moved 1 0\r\n\r\n")


@pytest.mark.parametrize(
    "options",
    [user("plain", "secret"), user("two_a", "hashed"), user("two_b", "hashed"), user("no_password", "")],
    ids=lambda options: options["user"],
)
async def test_correct_password_is_accepted(shared_server: StartServer, dial: Dial, options: dict[str, str]) -> None:
    await expect_accepted(shared_server(USERS), dial, **options)


@pytest.mark.parametrize(
    "options",
    [
        user("plain", "wrong"),
        user("plain", ""),
        user("plain", "secret "),
        user("two_a", "wrong"),
        user("two_a", HASH_2A),
        user("two_b", "wrong"),
        user("nobody", "secret"),
        user("no_password", "x"),
        user("", "secret"),
        {},
        {"auth_token": "secret"},
        {"user": "plain"},
    ],
    ids=str,
)
async def test_wrong_password_is_rejected(shared_server: StartServer, dial: Dial, options: dict[str, str]) -> None:
    await expect_rejected(shared_server(USERS), dial, **options)


async def test_single_user_is_accepted_and_others_rejected(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(SINGLE)
    await expect_accepted(server, dial, **user("single", "s3cret"))
    await expect_rejected(server, dial, **user("single", "wrong"))
    await expect_rejected(server, dial, **user("other", "s3cret"))
    await expect_rejected(server, dial, auth_token="s3cret")
    await expect_rejected(server, dial)


async def test_token_is_accepted_as_token_only(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(TOKEN)
    await expect_accepted(server, dial, auth_token="t0ken")
    await expect_rejected(server, dial, auth_token="wrong")
    await expect_rejected(server, dial, user="t0ken")
    await expect_rejected(server, dial, **{"pass": "t0ken"})
    await expect_rejected(server, dial)


async def test_hashed_token_is_accepted(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(HASHED_TOKEN)
    await expect_accepted(server, dial, auth_token="token")
    await expect_rejected(server, dial, auth_token="wrong")
    await expect_rejected(server, dial, auth_token=TOKEN_HASH)


async def nkey_options(server: Server, dial: Dial, encode: Any) -> tuple[RawClient, dict[str, str]]:
    """Return a new connection and CONNECT fields with its signed nonce, encoded by `encode`.

    Reconnect until the signature's standard and URL-safe base64 encodings differ.
    """
    while True:
        client: RawClient = await dial(server)
        signature = KEY.sign(client.info["nonce"])
        if base64.urlsafe_b64encode(signature) != base64.standard_b64encode(signature):
            return client, {"nkey": KEY.public, "sig": encode(signature)}


@pytest.mark.parametrize(
    "encode",
    [encode_base64url, lambda sig: base64.standard_b64encode(sig).decode()],
    ids=["raw url", "padded standard"],
)
async def test_signed_nonce_is_accepted(shared_server: StartServer, dial: Dial, encode: Any) -> None:
    client, options = await nkey_options(shared_server(NKEY), dial, encode)
    await client.connect(**options)


@pytest.mark.parametrize(
    "encode",
    [
        lambda sig: base64.urlsafe_b64encode(sig).decode(),
        lambda sig: base64.standard_b64encode(sig).decode().rstrip("="),
        lambda sig: encode_base64url(sig[:-1] + bytes([sig[-1] ^ 1])),
        lambda sig: "",
        lambda sig: "!not base64!",
        lambda sig: encode_base64url(sig[:32]),
    ],
    ids=["padded url", "unpadded standard", "forged", "empty", "garbage", "short"],
)
async def test_badly_signed_nonce_is_rejected(shared_server: StartServer, dial: Dial, encode: Any) -> None:
    client, options = await nkey_options(shared_server(NKEY), dial, encode)
    if options["sig"] == base64.urlsafe_b64encode(KEY.sign(client.info["nonce"])).decode().rstrip("="):
        pytest.fail("the two alphabets must differ for this check")
    await client.send_connect(**options)
    await client.expect_err_and_close("Authorization Violation")


async def test_replayed_signature_is_rejected(shared_server: StartServer, dial: Dial) -> None:
    _, options = await nkey_options(shared_server(NKEY), dial, encode_base64url)
    await expect_rejected(shared_server(NKEY), dial, **options)


async def test_unknown_nkey_does_not_fall_back_to_password(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(NKEY)
    await expect_accepted(server, dial, **user("u", "p"))
    client = await dial(server)
    await client.send_connect(**OTHER_KEY.credentials(client.info["nonce"]), **user("u", "p"))
    await client.expect_err_and_close("Authorization Violation")


@pytest.mark.parametrize(
    "options", [user("a", "wrong"), user("nobody", "x"), {"auth_token": "x"}, {"pass": "x"}], ids=str
)
async def test_wrong_credentials_do_not_fall_back_to_no_auth_user(
    shared_server: StartServer, dial: Dial, options: dict[str, str]
) -> None:
    await expect_rejected(shared_server(ACCOUNTS), dial, **options)


async def test_nkey_as_no_auth_user(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(f"accounts {{ K {{ users: [ {{ nkey: {KEY.public} }} ] }} }}\nno_auth_user: {KEY.public}")
    c = await expect_accepted(server, dial)
    assert c.info["remote_account"] == "K"


@pytest.mark.parametrize(
    ("config", "text"),
    [
        (
            "authorization { users: [ { user: a, password: p } ] }\nno_auth_user: ghost",
            'no_auth_user: "ghost" not present as user or nkey in authorization block or account configuration',
        ),
        ("no_auth_user: ghost", 'no_auth_user: "ghost" present, but users/nkeys are not defined'),
        (
            "accounts { A { users: [ {user: x, password: p} ] }, B { users: [ {user: x, password: p} ] } }",
            'Duplicate user "x" detected',
        ),
        (f"authorization {{ users: [ {{ nkey: {KEY.public} }}, {{ nkey: {KEY.public} }} ] }}", "Duplicate nkey"),
        ("authorization { token: t, users: [ { user: a, password: p } ] }", "Can not have a token and a users array"),
        ("authorization { token: t, user: a, password: p }", "Cannot have a user/pass and token"),
        (
            "authorization { user: a, password: p, users: [ { user: b, password: p } ] }",
            "Can not have a single user/pass and a users array",
        ),
        ("authorization { users: [ { nkey: UABC } ] }", "Not a valid public nkey for a user"),
        (
            f"authorization {{ users: [ {{ nkey: {KEY.public}, user: a, password: p }} ] }}",
            "Nkey users do not take usernames or passwords",
        ),
        ("authorization { users: [ { password: p } ] }", "User entry requires a user"),
        ("accounts { $G { users: [ {user: x, password: p} ] } }", '"$G" is a Reserved Account'),
        (
            "authorization { users: [ { user: a, password: p, allowed_connection_types: [FOO] } ] }",
            'invalid connection types ["FOO"]',
        ),
    ],
    ids=lambda value: value[:30],
)
def test_conflicting_auth_config_fails_startup(server_kind: ServerKind, config: str, text: str) -> None:
    code, output = expect_start_failure(server_kind, config=config)
    assert code == 1
    assert text in output


async def test_system_users_alone_allow_anonymous_clients(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server("accounts { $SYS { users: [ { user: admin, password: p } ] } }")
    anonymous = await expect_accepted(server, dial)
    assert anonymous.info["remote_account"] == "$G"
    admin = await expect_accepted(server, dial, **user("admin", "p"))
    assert (admin.info["remote_account"], admin.info["acc_is_sys"]) == ("$SYS", True)
    await expect_rejected(server, dial, **user("admin", "wrong"))


async def test_disallowed_connection_type_is_rejected(shared_server: StartServer, dial: Dial) -> None:
    await expect_rejected(shared_server(USERS), dial, **user("only_ws", "p"))


async def test_failed_login_log_omits_secrets(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(USERS, args=["-DV"])
    await expect_rejected(server, dial, **user("plain", "guessed-password"), auth_token="guessed-token")
    await eventually(lambda: 'authentication error - User "plain"' in server.log_text(), what="the log line")
    assert "guessed" not in server.log_text()
    token_server = shared_server(TOKEN, args=["-DV"])
    await expect_rejected(token_server, dial, auth_token="guessed-token")
    await eventually(lambda: "authentication error" in token_server.log_text(), what="the log line")
    assert "guessed" not in token_server.log_text()


def proxy_signature(nonce: str) -> str:
    return encode_base64url(PROXY_KEY.sign(nonce))


PROXIED = f"""
authorization {{ users: [ {{ user: free, password: p }}, {{ user: behind, password: p, proxy_required: true }} ] }}
proxies {{ trusted: [ {{ key: {PROXY_KEY.public} }} ] }}
"""


async def test_proxy_required_needs_proxy_signature(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(PROXIED)
    c = await dial(server)
    await c.connect(**user("behind", "p"), proxy_sig=proxy_signature(c.info["nonce"]))
    await expect_rejected(server, dial, **user("behind", "p"))
    await expect_accepted(server, dial, **user("free", "p"))


async def test_untrusted_proxy_signature_is_rejected(shared_server: StartServer, dial: Dial) -> None:
    c = await dial(shared_server(PROXIED))
    await c.send_connect(**user("free", "p"), proxy_sig=encode_base64url(OTHER_KEY.sign(c.info["nonce"])))
    await c.expect_err_and_close("Authorization Violation")


def test_generated_user_keys_are_valid() -> None:
    assert re.fullmatch("U[A-Z2-7]{55}", KEY.public)
    assert nkeys.from_seed(KEY.seed.encode()).public_key.decode() == KEY.public


@pytest.mark.parametrize("close_mode", ["half", "close", "reset"])
@pytest.mark.parametrize(("name", "password"), [("plain", "secret"), ("two_a", "hashed")])
async def test_pipelined_publish_survives_disconnect(
    shared_server: StartServer, dial: Dial, name: str, password: str, close_mode: str
) -> None:
    """EOF must not cancel a slow authentication that is still in progress."""
    server = shared_server(USERS)
    subscriber = await expect_accepted(server, dial, **user("plain", "secret"))
    await subscriber.subscribe(f"parting.{name}.{close_mode}")
    for number in range(20):
        c = await dial(server)
        stream = c.stream
        assert isinstance(stream, trio.SocketStream)
        connect = json.dumps({"verbose": False, **user(name, password)})
        await c.send(f"CONNECT {connect}\r\nPUB parting.{name}.{close_mode} 2\r\n{number:02}\r\n".encode())
        if close_mode == "reset":
            stream.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_LINGER, struct.pack("ii", 1, 0))
        if close_mode == "half":
            await stream.send_eof()
        else:
            await stream.aclose()
        if close_mode != "reset":  # A reset may discard unread data.
            await subscriber.expect(f"MSG parting.{name}.{close_mode} 1 2\r\n{number:02}\r\n".encode())
    await subscriber.send(b"PING\r\n")
    while (item := await subscriber.next_item()) != b"PONG\r\n":
        assert item.startswith(b"MSG parting.")
