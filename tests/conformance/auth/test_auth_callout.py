"""Auth callout in configuration mode."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from pathlib import Path

import bcrypt
import pytest

from tests.conftest import Dial, StartServer
from tests.kit.auth_callout import (
    AUTH_ERROR_SUBJECT,
    AUTH_SUBJECT,
    ISSUER,
    SERVICE_LOGIN,
    VIOLATION,
    XKEY,
    CalloutRequest,
    CalloutService,
    CurveKey,
    callout_config,
    next_error,
    user_info,
)
from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, expect_start_failure, running_server
from tests.kit.system_client import system_client

STRANGER, OTHER_USER, OTHER_SERVER, KEY_USER = Issuer("account"), Issuer("user"), Issuer("server"), Issuer("user")
LISTENERS = 'websocket { listen: "127.0.0.1:-1", no_tls: true }\nleafnodes { listen: "127.0.0.1:-1" }\n'
PLAIN = callout_config(accounts=f"KEYS {{ users: [{{nkey: {KEY_USER.public}}}] }}") + LISTENERS
SEALED = callout_config(callout=f"xkey: {XKEY.public}")


async def start_service(server: Server, login: Dial) -> CalloutService:
    return await CalloutService(await login(server, **SERVICE_LOGIN)).open()


async def watch_errors(server: Server, login: Dial) -> RawClient:
    watcher: RawClient = await login(server, **SERVICE_LOGIN)
    await watcher.subscribe(AUTH_ERROR_SUBJECT)
    return watcher


async def test_request_describes_the_login(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service, client = await start_service(server, login), await dial(server)
    sent = {"user": "u", "pass": "p", "auth_token": "t", "nkey": OTHER_USER.public, "sig": "s", "name": "n"}
    sent |= {"lang": "l", "version": "v", "protocol": 1}
    request = await service.start_login(client, jwt="dropped", **sent)
    claims, info = request.claims, client.info
    assert (claims["iss"], claims["sub"], claims["aud"]) == (
        info["server_id"],
        ISSUER.public,
        "nats-authorization-request",
    )
    assert claims["exp"] - claims["iat"] in (29, 30) and request.message.reply.startswith("$SYS._INBOX.")
    assert request.nats == {
        "server_id": {
            "name": info["server_name"],
            "host": "127.0.0.1",
            "id": info["server_id"],
            "version": info["version"],
        },
        "user_nkey": request.nats["user_nkey"],
        "client_info": {
            "host": "127.0.0.1",
            "id": info["client_id"],
            "user": OTHER_USER.public,
            "name": "n",
            "kind": "Client",
            "type": "nats",
            "nonce": info["nonce"],
        },
        "connect_opts": sent,
        "type": "authorization_request",
        "version": 2,
    }
    second = await service.start_login(await dial(server))
    assert second.nats["user_nkey"].startswith("U") and second.nats["user_nkey"] != request.nats["user_nkey"]
    for pending in (request, second):
        await service.reply(pending, b"")


@pytest.mark.parametrize(("name", "reported"), [("bob", "bob"), ("", "app")])
async def test_reply_selects_account_and_name_of_a_configured_user(
    shared_server: StartServer, dial: Dial, login: Dial, name: str, reported: str
) -> None:
    server = shared_server(PLAIN)
    service, client = await start_service(server, login), await dial(server)
    request = await service.start_login(client, user="app", **{"pass": "app"})
    await service.reply(request, request.admit(top={"aud": "KEYS", "name": name}))
    info = await user_info(client)
    assert (info["user"], info["account"]) == (reported, "KEYS")


async def test_auth_user_with_wrong_password_is_not_delegated(
    shared_server: StartServer, dial: Dial, login: Dial
) -> None:
    server = shared_server(PLAIN)
    service, watcher, client = await start_service(server, login), await watch_errors(server, login), await dial(server)
    await client.send_connect(user="service", **{"pass": "wrong"})
    await client.expect_err_and_close(VIOLATION)
    assert (await next_error(watcher, client))["reason"] == "Authentication Failure"
    await service.client.ping_pong()


async def test_reply_sets_permissions(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service = await start_service(server, login)
    client = await service.admit(await dial(server), pub={"allow": ["yes", "$SYS.>"]}, sub={"deny": ["secret"]})
    await client.publish("yes", b"no payload limit applies")
    await client.send(b"PUB no 0\r\n\r\nSUB secret 1\r\n")
    await client.expect_err('Permissions Violation for Publish to "no"')
    await client.expect_err('Permissions Violation for Subscription to "secret"')
    assert (await user_info(client))["permissions"]["subscribe"] == {"deny": ["secret"]}


async def test_user_expires(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    client = await (await start_service(server, login)).admit(await dial(server), top={"exp": int(time.time()) + 3})
    await client.expect_err_and_close("User Authentication Expired")


async def test_user_info_has_the_expiry(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    client = await (await start_service(server, login)).admit(await dial(server), top={"exp": int(time.time()) + 600})
    assert 550 < (await user_info(client))["expires"] / 1e9 <= 600


async def test_callout_account_cannot_send_requests(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service = await start_service(server, login)
    admitted = await service.admit(await dial(server), top={"aud": "AUTH"})
    responder = await service.admit(await dial(server), top={"aud": "AUTH"}, resp={"max": 1})
    for client, subject in ((service.client, AUTH_SUBJECT), (admitted, AUTH_SUBJECT), (responder, "other")):
        await client.send(f"PUB {subject} 0\r\n\r\n".encode())
        await client.expect_err(f'Permissions Violation for Publish to "{subject}"')
    await admitted.publish("other")


INVALID = "Authorization response had validation errors: "
REFUSALS: dict[str, tuple[Callable[[CalloutRequest], bytes], str]] = {
    "empty": (lambda r: b"", 'Auth callout violation: "no reason supplied" on account "AUTH"'),
    "not a JWT": (lambda r: b"yes", "Expected 3 chunks"),
    "error": (lambda r: r.response(error="no such user"), "Auth callout service returned an error: no such user"),
    "neither": (lambda r: r.response(), INVALID + "Error or Jwt is required"),
    "both": (lambda r: r.response(error="e", jwt=r.user_jwt()), INVALID + "Only Error or Jwt can be set"),
    "no audience": (
        lambda r: r.response(jwt=r.user_jwt(), top={"aud": ""}),
        INVALID + "Audience must be a server public key",
    ),
    "expired response": (lambda r: r.response(jwt=r.user_jwt(), top={"exp": 5}), INVALID + "claim is expired"),
    "other user": (
        lambda r: r.response(jwt=r.user_jwt(), top={"sub": OTHER_USER.public}),
        "Auth callout violation: auth callout response is not for expected user",
    ),
    "other server": (
        lambda r: r.response(jwt=r.user_jwt(), top={"aud": OTHER_SERVER.public}),
        "Auth callout violation: auth callout response is not for server",
    ),
    "other signer": (lambda r: r.response(STRANGER, jwt=r.user_jwt()), "Auth callout signing key is unknown"),
    "JWT of another user": (lambda r: r.admit(top={"sub": OTHER_USER.public}), "Expected authorized user of "),
    "expired user": (lambda r: r.admit(top={"exp": 5}), "Error validating user JWT: claim is expired"),
    "invalid permissions": (lambda r: r.admit(pub={"allow": ["a b c"]}), "Error validating user JWT: "),
    "other issuer": (
        lambda r: r.response(jwt=r.user_jwt(STRANGER)),
        f'Wrong issuer for auth callout response on account "AUTH", expected "{ISSUER.public}" got "{STRANGER.public}"',
    ),
    "issuer_account": (
        lambda r: r.admit(issuer_account=ISSUER.public),
        'Error non operator mode account "AUTH": attempted to use issuer_account',
    ),
    "unknown account": (
        lambda r: r.admit(top={"aud": "NONE"}),
        'No valid account "NONE" for auth callout response on account "AUTH": account missing',
    ),
    "no account": (lambda r: r.admit(top={"aud": ""}), 'No valid account "" for auth callout response'),
    "unknown connection type": (
        lambda r: r.admit(allowed_connection_types=["PIGEON"]),
        'Authorized user on account "AUTH" using invalid connection type',
    ),
    "outside times": (
        lambda r: r.admit(times=[{"start": "00:00:00", "end": "00:00:00"}]),
        'Authorized user on account "AUTH" outside of valid connect times',
    ),
    "proxy": (lambda r: r.admit(proxy_required=True), "Proxy connection required"),
}


@pytest.mark.parametrize("case", REFUSALS)
async def test_refusal_is_published_with_reason(shared_server: StartServer, dial: Dial, login: Dial, case: str) -> None:
    server, (build, reason) = shared_server(PLAIN), REFUSALS[case]
    service, watcher, client = await start_service(server, login), await watch_errors(server, login), await dial(server)
    request = await service.start_login(client, user="alice")
    await service.reply(request, build(request))
    await client.expect_err_and_close(VIOLATION)
    event = await next_error(watcher, client)
    assert event["reason"].startswith(reason)
    assert (event["client"]["acc"], event["client"]["user"]) == ("AUTH", "alice")
    await eventually(lambda: reason in server.log_text(), what="the reason in the log")


async def test_refusal_is_published_in_system_account(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service, client = await start_service(server, login), await dial(server)
    async with system_client(server) as system:
        await system.subscribe("$SYS.SERVER.*.CLIENT.AUTH.ERR")
        await service.reply(await service.start_login(client, user="alice"), b"")
        assert (await next_error(system.client, client))["reason"] == "Authentication Failure"


async def test_failed_login_without_callout_is_published_in_global_account(
    shared_server: StartServer, dial: Dial, login: Dial
) -> None:
    server = shared_server("authorization { user: service, password: service }")
    watcher, client = await watch_errors(server, login), await dial(server)
    await client.send_connect(user="mallory")
    event = await next_error(watcher, client)
    assert (event["reason"], event["client"]["acc"], event["client"]["user"]) == (
        "Authentication Failure",
        "$G",
        "mallory",
    )


async def test_waiting_login_delays_no_other(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service, slow = await start_service(server, login), await dial(server)
    waiting = await service.start_login(slow, user="slow")
    await slow.send(b"PUB early 2\r\nhi\r\n")
    listener = await service.admit(await dial(server))
    await listener.subscribe("early")
    await service.reply(waiting, waiting.admit())
    await listener.expect(b"MSG early 1 2\r\nhi\r\n")


async def test_silent_or_absent_service_refuses_login(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(callout_config(timeout_s=1.5))
    watcher, absent = await watch_errors(server, login), await dial(server)
    started = time.monotonic()
    await absent.send_connect(user="alice")
    await absent.expect_err_and_close(VIOLATION)
    assert time.monotonic() - started >= 1.5 and (await next_error(watcher, absent))["reason"] == ""
    service, late = await start_service(server, login), await dial(server)
    request = await service.start_login(late, user="alice")
    await late.expect_err_and_close(VIOLATION)
    await service.reply(request, request.admit())
    await service.client.ping_pong()


@pytest.mark.parametrize(
    "build",
    [
        pytest.param(lambda r: r.seal(r.admit()), id="sealed"),
        pytest.param(lambda r: r.admit(), id="plain"),
    ],
)
async def test_sealed_request(
    shared_server: StartServer, dial: Dial, login: Dial, build: Callable[[CalloutRequest], bytes]
) -> None:
    server = shared_server(SEALED)
    service, client = await start_service(server, login), await dial(server)
    request = await service.start_login(client, user="alice")
    assert request.message.payload.startswith(b"xkv1") and request.nats["server_id"]["xkey"] == client.info["xkey"]
    assert request.message.header == f"NATS/1.0\r\nNats-Server-Xkey: {client.info['xkey']}\r\n\r\n".encode()
    await service.reply(request, build(request))
    assert (await user_info(client))["account"] == "APP"


async def test_reply_sealed_with_another_key_is_refused(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(SEALED)
    service, watcher, client = await start_service(server, login), await watch_errors(server, login), await dial(server)
    request = await service.start_login(client, user="alice")
    await service.reply(request, request.seal(request.admit(), CurveKey()))
    await client.expect_err_and_close(VIOLATION)
    assert (await next_error(watcher, client))["reason"].startswith(
        'Error decrypting auth callout response on account "AUTH"'
    )


async def test_allowed_accounts_exempt_other_configured_users(
    shared_server: StartServer, dial: Dial, login: Dial
) -> None:
    hashed = bcrypt.hashpw(b"own", bcrypt.gensalt(4, prefix=b"2a")).decode()
    accounts = f'OWN {{ users: [{{user: own, password: "{hashed}"}}] }}'
    server = shared_server(callout_config(callout="allowed_accounts: [APP]", accounts=accounts))
    service = await start_service(server, login)
    assert (await user_info(await login(server, user="own", **{"pass": "own"})))["account"] == "OWN"
    for user, password in (("own", "wrong"), ("app", "app"), ("unknown", "")):
        client = await dial(server)
        request = await service.start_login(client, user=user, **{"pass": password})
        await service.reply(request, request.response(error="no"))
        await client.expect_err_and_close(VIOLATION)


async def test_client_without_connect_is_delegated(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(callout_config() + "no_auth_user: app")
    service, client = await start_service(server, login), await dial(server)
    await client.send(b"PING\r\n")
    request = await service.next_request()
    assert request.nats["connect_opts"] == {"user": "app", "pass": "app", "protocol": 0}
    await service.reply(request, request.admit(top={"aud": "AUTH"}))
    while (item := await client.next_item()) != b"PONG\r\n":
        assert item == b"+OK\r\n"


async def test_second_connect_is_delegated(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service = await start_service(server, login)
    client = await service.admit(await service.admit(await dial(server)), top={"aud": "KEYS"})
    assert (await user_info(client))["account"] == "KEYS"


async def test_account_limit_applies(shared_server: StartServer, dial: Dial, login: Dial) -> None:
    server = shared_server(callout_config(accounts="ONE { limits { max_connections: 1 } }"))
    service, second = await start_service(server, login), await dial(server)
    await service.admit(await dial(server), top={"aud": "ONE"})
    request = await service.start_login(second)
    await service.reply(request, request.admit(top={"aud": "ONE"}))
    await second.expect_err("maximum account active connections exceeded")


async def test_websocket_client(shared_server: StartServer, dial_websocket: Dial, login: Dial) -> None:
    server = shared_server(PLAIN)
    service, client = await start_service(server, login), await dial_websocket(server)
    request = await service.start_login(client, auth_token="token")
    assert (request.nats["client_info"]["type"], request.nats["client_info"]["user"]) == ("websocket", "[REDACTED]")
    await service.reply(request, request.admit())
    assert (await user_info(client))["account"] == "APP"


async def test_leafnode(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(PLAIN)
    service, watcher = await start_service(server, login), await watch_errors(server, login)
    async with leaf_peer(server) as leaf, leaf_peer(server) as refused:
        await leaf.send_connect(name="edge", user="edge", **{"pass": "secret"})
        request = await service.next_request()
        client_info = {
            "host": "127.0.0.1",
            "id": leaf.info["client_id"],
            "user": "edge",
            "name": "edge",
            "kind": "Leafnode",
        }
        assert request.nats["client_info"] == client_info and request.nats["connect_opts"]["pass"] == "secret"
        await service.reply(request, request.admit())
        assert b'"remote_account":"APP"' in await leaf.line()

        await refused.send_connect(name="other", user="other")
        await service.reply(await service.next_request(), b"")
        assert (await refused.line()).startswith(f"-ERR '{VIOLATION}'".encode())
        assert (await next_error(watcher, refused))["client"]["kind"] == "Leafnode"


async def test_leafnode_users_are_not_delegated(shared_server: StartServer) -> None:
    users = 'leafnodes { listen: "127.0.0.1:-1", authorization { user: edge, password: edge, account: APP } }'
    async with leaf_peer(shared_server(callout_config() + users)) as leaf:
        await leaf.join(user="edge", **{"pass": "edge"})
        assert leaf.connect_info["remote_account"] == "APP"


@pytest.mark.parametrize("verify", [True, False])
async def test_request_has_tls_details(
    server_kind: ServerKind, authority: CertificateAuthority, dial: Dial, tmp_path: Path, verify: bool
) -> None:
    own, device = authority.issue_server(), authority.issue("device", subject=(("CN", "device"),))
    # The client also presents a certificate that is not its issuer.
    pem = device.cert_file.read_text()
    device.cert_file.write_text(pem + CertificateAuthority(tmp_path).ca_file.read_text())
    tls = (
        f'tls {{ cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}", timeout: 10'
    )
    async with running_server(server_kind, config=callout_config() + f"{tls}, verify: {verify} }}") as server:
        context = authority.client_context(device)
        service = await CalloutService(await (await dial(server, tls=context)).connect(**SERVICE_LOGIN)).open()
        client = await dial(server, tls=context)
        request = await service.start_login(client)
        details = request.nats["client_tls"]
        assert details.pop("cipher").startswith("TLS_") and details.pop("version") == "1.3"
        assert details == ({"verified_chains": [[pem, authority.ca_file.read_text()]]} if verify else {})
        await service.reply(request, request.admit())
        await client.ping_pong()


async def test_request_has_certificate_of_websocket_client(
    server_kind: ServerKind, authority: CertificateAuthority, dial_websocket: Dial, login: Dial
) -> None:
    own, device = authority.issue_server(), authority.issue("browser", subject=(("CN", "browser"),))
    files = f'cert_file: "{own.cert_file}", key_file: "{own.key_file}", ca_file: "{authority.ca_file}"'
    websocket = f'websocket {{ listen: "127.0.0.1:-1", tls {{ {files}, verify: true, timeout: 10 }} }}'
    async with running_server(server_kind, config=callout_config() + websocket) as server:
        service = await start_service(server, login)
        client = await dial_websocket(server, tls=authority.client_context(device))
        request = await service.start_login(client)
        await service.reply(request, b"")
        # nats-server can hang if it is stopped during the login.
        await client.expect_err(VIOLATION)
        chain = [device.cert_file.read_text(), authority.ca_file.read_text()]
        assert request.nats["client_tls"]["verified_chains"] == [chain]


async def test_reload_cannot_change_the_callout(server_kind: ServerKind) -> None:
    async with running_server(server_kind, config=callout_config()) as server:
        server.write_config(SEALED)
        server.signal(signal.SIGHUP)
        await eventually(lambda: "config reload not supported for AuthCallout" in server.log_text(), what="the refusal")


def test_unknown_allowed_account_prevents_start(server_kind: ServerKind) -> None:
    code, output = expect_start_failure(server_kind, config=callout_config(callout="allowed_accounts: [NONE]"))
    assert code == 1 and 'auth_callout allowed account "NONE" not found in configured accounts' in output


async def test_unknown_callout_account_and_user_are_logged(server_kind: ServerKind, dial: Dial) -> None:
    config = callout_config(auth_users="nobody").replace("account: AUTH", "account: NONE")
    async with running_server(server_kind, config=config) as server:
        client = await dial(server)
        await client.send_connect(user="alice")
        await client.expect_err_and_close(VIOLATION)
        await eventually(lambda: 'No valid account "NONE" for auth callout request' in server.log_text())
        if server_kind is ServerKind.NATSFLEET:  # nats-server checks before its log is open
            assert 'Authorization callout account "NONE" not valid' in server.log_text()
            assert 'Authorization callout user "nobody" not valid' in server.log_text()
