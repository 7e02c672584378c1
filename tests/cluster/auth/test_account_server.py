"""The resolver's HTTP listener, which serves URL resolvers and `nsc`."""

from __future__ import annotations

import json
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import httpx
import pytest
import trio

from tests.cluster.auth.test_cache_resolver import OPERATOR, SYSTEM, connect_as
from tests.cluster.auth.test_full_resolver import request_all_json
from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import cluster_config
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, full_resolver_config, user_jwt
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import REPOSITORY, Server, ServerKind, expect_start_failure, running_server, start_server

OURS = ServerKind.NATSFLEET
RESOLVER = full_resolver_config(OPERATOR, SYSTEM, more='allow_delete: true, interval: "1h"')
TRUSTED = RESOLVER[: RESOLVER.index("resolver {")]
REVOKE_ALL = {"*": 1 << 40}


def config(more: str = "") -> str:
    return f'{RESOLVER}fleet {{ account_server {{ listen: "127.0.0.1:-1", {more} }} }}\n'


def base_url(server: Server, scheme: str = "http") -> str:
    return f"{scheme}://127.0.0.1:{server.port('account_server')}/jwt/v1"


@asynccontextmanager
async def http_client(server: Server, tls: ssl.SSLContext | None = None) -> AsyncIterator[httpx.AsyncClient]:
    url = base_url(server, "http" if tls is None else "https")
    async with httpx.AsyncClient(base_url=url, verify=tls or False, trust_env=False, timeout=20) as client:
        yield client


async def post(web: httpx.AsyncClient, account: Issuer, jwt: str) -> httpx.Response:
    return await web.post(f"/accounts/{account.public}", content=jwt, headers={"Content-Type": "application/jwt"})


def jwt_issued_at(account: Issuer, issued_s: int) -> str:
    return OPERATOR.issue(account.public, {"type": "account", "version": 2}, iat=issued_s)


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    instance = start_server(OURS, config=config())
    yield instance
    instance.stop()


@pytest.fixture
async def web(server: Server) -> AsyncIterator[httpx.AsyncClient]:
    async with http_client(server) as client:
        yield client


async def test_posted_account_is_stored_and_applied(server: Server, web: httpx.AsyncClient) -> None:
    account = Issuer("account")
    path, jwt = f"/accounts/{account.public}", account_jwt(account, OPERATOR)
    missing = await web.get(path)
    assert (missing.status_code, missing.text) == (404, "no matching account JWT\n")
    assert (await post(web, account, f"\ufeff{jwt} \r\n")).status_code == 200
    found = await web.get(path)
    assert (found.text, found.headers["Content-Type"]) == (jwt, "application/jwt")
    assert (server.folder / "jwt" / f"{account.public}.jwt").read_text() == jwt
    async with AsyncExitStack() as stack:
        client = await connect_as(stack, server, account)
        assert (await post(web, account, account_jwt(account, OPERATOR, revocations=REVOKE_ALL))).status_code == 200
        await client.expect_err_and_close("User Authentication Revoked")


async def test_query_parameters_and_cache_headers(web: httpx.AsyncClient) -> None:
    account, expired = Issuer("account"), Issuer("account")
    path, jwt = f"/accounts/{account.public}", account_jwt(account, OPERATOR, exp=int(time.time()) + 1000)
    await post(web, account, jwt)
    await post(web, expired, account_jwt(expired, OPERATOR, exp=1))

    text = await web.get(path, params={"text": "TRUE", "check": "true"})
    assert text.text == jwt and text.headers["Content-Type"].startswith("text/plain")
    header, claims, signature = (await web.get(path, params={"decode": "true"})).text.strip().split("\r\n")
    assert (json.loads(header)["alg"], signature) == ("ed25519-nkey", jwt.rpartition(".")[2])
    plain = await web.get(path, headers={"Origin": "http://localhost"})
    assert plain.headers["ETag"] == f'"{json.loads(claims)["jti"]}"'
    assert "Access-Control-Allow-Origin" not in plain.headers
    assert (await web.get(path, headers={"Host": "rebound.example.com", "Accept-Language": "en"})).status_code == 403
    assert 900 < int(plain.headers["Cache-Control"].split(",")[0].removeprefix("max-age=")) <= 1000
    assert (await web.get(path, headers={"If-None-Match": plain.headers["ETag"]})).status_code == 304
    assert (await web.get(path, params={"jti": "x"})).status_code == 501
    assert (await web.get(f"/accounts/{expired.public}")).status_code == 200
    assert (await web.get(f"/accounts/{expired.public}", params={"check": "true"})).status_code == 404

    lines = (await web.get("/pack")).text.split("\n")
    assert f"{account.public}|{jwt}" in lines and not any(expired.public in line for line in lines)
    assert (await web.get("/pack", params={"max": 1})).text in lines
    assert (await web.get("/pack", params={"max": "x"})).text == 'bad max parameter "x"\n'


async def test_other_paths(server: Server, web: httpx.AsyncClient) -> None:
    assert (await web.get("/operator")).text == TRUSTED.split('"')[1]
    assert "/jwt/v1/pack" in (await web.get("/help")).text
    for path in ("/accounts", "/accounts/", base_url(server).replace("/jwt/v1", "/healthz")):
        probe = await web.get(path)
        assert (probe.status_code, probe.text, probe.headers["Pragma"]) == (200, "", "no-cache")
    for path in (
        "/activations/x",
        "/accounts/nonsense",
        "/accounts/a b%0d%0a",
        "/accounts/%ff%00",
        "/accounts/..%2f.lock",
    ):
        assert (await web.get(path)).status_code == 404


async def test_invalid_post_is_rejected_with_the_reason(web: httpx.AsyncClient) -> None:
    account = Issuer("account")
    for body, reason in (
        ("", "expected 3 chunks"),
        (account_jwt(Issuer("account"), OPERATOR), "subject does not match jwt content"),
        (account_jwt(account, Issuer("operator")), "issuer is not trusted"),
        (account_jwt(account, account), "issuer is not trusted"),
        (account_jwt(account, OPERATOR)[:-8] + "A" * 8, "signature verification"),
        (account_jwt(account, OPERATOR, exports=[{"subject": "a b", "type": "stream"}]), "validation errors"),
    ):
        response = await post(web, account, body)
        assert response.status_code == 400 and reason in response.text
    assert (await web.get(f"/accounts/{account.public}")).status_code == 404


async def test_old_jwt_cannot_undo_an_update_or_delete(server: Server, web: httpx.AsyncClient) -> None:
    account = Issuer("account")
    statuses = [(await post(web, account, jwt_issued_at(account, at_s))).status_code for at_s in (5, 6, 5, 6)]
    assert statuses == [200, 200, 409, 200]
    async with AsyncExitStack() as stack:
        system = await JetStreamClient(await connect_as(stack, server, SYSTEM)).open()
        delete = OPERATOR.issue(OPERATOR.public, {"accounts": [account.public]}, iat=6)
        assert "data" in (await system.request("$SYS.REQ.CLAIMS.DELETE", delete.encode())).json()
    assert [(await post(web, account, jwt_issued_at(account, at_s))).status_code for at_s in (6, 7)] == [409, 200]


@pytest.mark.parametrize(("sent_bytes", "status"), [(10, b"408"), ((1 << 20) + 1, b"413")])
async def test_body_is_bounded(server: Server, web: httpx.AsyncClient, sent_bytes: int, status: bytes) -> None:
    async with await trio.open_tcp_stream("127.0.0.1", server.port("account_server")) as stream:
        head = f"POST /jwt/v1/accounts/{SYSTEM.public} HTTP/1.1\r\nHost: x\r\nContent-Length: 9999999\r\n\r\n"
        await stream.send_all(head.encode() + b"x" * sent_bytes)
        assert (await web.get(f"/accounts/{SYSTEM.public}")).status_code == 200
        with trio.fail_after(20):
            assert (await stream.receive_some()).split()[1] == status


@pytest.mark.mixed
async def test_url_resolver_takes_accounts_and_updates(server_kind: ServerKind) -> None:
    account = Issuer("account")
    async with AsyncExitStack() as stack:
        source = await stack.enter_async_context(running_server(OURS, config=cluster_config() + config()))
        web = await stack.enter_async_context(http_client(source))
        joining = cluster_config(routes=(source.port("cluster"),))
        by_url = f"{joining}{TRUSTED}resolver: URL({base_url(source)}/accounts/)\n"
        other = await stack.enter_async_context(running_server(server_kind, config=by_url))
        system = await JetStreamClient(await connect_as(stack, source, SYSTEM)).open()

        async def both_respond() -> bool:
            subject = f"$SYS.ACCOUNT.{account.public}.CLAIMS.UPDATE"
            return len(await request_all_json(system, subject, b"x", within_s=0.5)) == 2

        await eventually(both_respond, what="responses from both resolvers")
        await post(web, account, account_jwt(account, OPERATOR))
        client = await connect_as(stack, other, account)
        await post(web, account, account_jwt(account, OPERATOR, revocations=REVOKE_ALL))
        await client.expect_err_and_close("User Authentication Revoked")


@pytest.mark.mixed
async def test_full_resolvers_share_accounts_with_the_listener(server_kind: ServerKind) -> None:
    posted, copied = Issuer("account"), Issuer("account")
    async with AsyncExitStack() as stack:
        source = await stack.enter_async_context(running_server(OURS, config=cluster_config() + config()))
        web = await stack.enter_async_context(http_client(source))
        joining = cluster_config(routes=(source.port("cluster"),)) + RESOLVER
        other = await stack.enter_async_context(running_server(server_kind, config=joining))
        system = await JetStreamClient(await connect_as(stack, source, SYSTEM)).open()

        async def both_respond() -> bool:
            return len(await request_all_json(system, "$SYS.REQ.CLAIMS.LIST", within_s=0.5)) == 2

        await eventually(both_respond, what="responses from both resolvers")
        await post(web, posted, account_jwt(posted, OPERATOR))
        await eventually((other.folder / "jwt" / f"{posted.public}.jwt").exists, what="the JWT on the other server")

        jwt = account_jwt(copied, OPERATOR)
        (other.folder / "jwt" / f"{copied.public}.jwt").write_text(jwt)
        other.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in other.log_text(), what="the reload")
        assert (await web.get(f"/accounts/{copied.public}")).text == jwt

        observer = await connect_as(stack, source, SYSTEM)
        await observer.subscribe("$SYS.ACCOUNT.*.CLAIMS.UPDATE")
        await observer.ping_pong()
        await web.get(f"/accounts/{copied.public}", params={"notify": "true"})
        assert (await observer.expect_message()).payload == jwt.encode()


async def test_separately_started_resolver(fleet: Deployment) -> None:
    account, port = Issuer("account"), free_ports(1)[0]
    link = f'role_link {{ address: "127.0.0.1:{port}", token: "0123456789abcdef" }}'
    fleet.start_roles(("router", "resolver"), config().replace("fleet {", f"fleet {{ {link}\n"))
    async with http_client(fleet["resolver"]) as web, AsyncExitStack() as stack:
        assert (await post(web, account, account_jwt(account, OPERATOR))).status_code == 200
        client = await connect_as(stack, fleet["router"], account)
        revoking = account_jwt(account, OPERATOR, revocations=REVOKE_ALL)
        assert (await post(web, account, revoking)).status_code == 200
        await client.expect_err_and_close("User Authentication Revoked")

        async def is_unavailable() -> bool:
            return (await post(web, account, revoking)).status_code == 503

        fleet.kill("router")
        await eventually(is_unavailable, what="updates to fail without a router")
        assert (await web.get(f"/accounts/{account.public}")).text == revoking


async def test_login_waits_for_a_resolver_that_connects_later(fleet: Deployment, tmp_path: Path) -> None:
    account, port = Issuer("account"), free_ports(1)[0]
    (directory := tmp_path / "jwts").mkdir()
    (directory / f"{account.public}.jwt").write_text(account_jwt(account, OPERATOR))
    link = f'role_link {{ address: "127.0.0.1:{port}", token: "0123456789abcdef" }}'
    text = config().replace("fleet {", f"fleet {{ {link}\n").replace("$FOLDER/jwt", str(directory))
    fleet.start_roles(("router",), text)
    async with raw_client(fleet["router"]) as client:
        user = Issuer("user")
        await client.send_connect(verbose=False, jwt=user_jwt(user, account), sig=user.sign(client.info["nonce"]))
        fleet.start_roles(("resolver",), text)
        await client.ping_pong()


async def test_tls_and_reload(authority: CertificateAuthority) -> None:
    certificate, account = authority.issue_server("accounts"), Issuer("account")
    files = f'cert_file: "{certificate.cert_file}", key_file: "{certificate.key_file}"'
    jwt = account_jwt(account, OPERATOR)
    async with running_server(OURS, config=config(f"tls {{ {files} }}")) as server:
        async with http_client(server, authority.client_context()) as web:
            assert (await post(web, account, jwt)).status_code == 200

        server.write_config(config(f'read_only: true, tls {{ {files}, verify: true, ca_file: "{authority.ca_file}" }}'))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        async with http_client(server, authority.client_context()) as web:
            with pytest.raises((httpx.TransportError, ssl.SSLError)):
                await web.get("/accounts/")
        async with http_client(server, authority.client_context(authority.issue("nsc", dns=["nsc"]))) as web:
            assert (await web.get(f"/accounts/{account.public}")).text == jwt
            assert (await post(web, account, jwt)).status_code == 403
            assert (await web.get(f"/accounts/{account.public}", params={"notify": "true"})).status_code == 403

        rejection = "config reload not supported for fleet account_server: old=https://127.0.0.1:-1, new="
        server.write_config(config())
        server.signal(signal.SIGHUP)
        await eventually(lambda: f"{rejection}http://" in server.log_text(), what="the rejection of plain HTTP")
        server.write_config(RESOLVER)
        server.signal(signal.SIGHUP)
        await eventually(lambda: f"{rejection}none" in server.log_text(), what="the rejection of the removal")


@pytest.mark.parametrize(
    "resolver", ["", TRUSTED + 'resolver { type: cache, dir: "$FOLDER/jwt" }\n'], ids=["none", "cache"]
)
def test_full_resolver_is_required(resolver: str) -> None:
    code, log = expect_start_failure(OURS, config=config().replace(RESOLVER, resolver))
    assert code == 1 and "fleet account_server needs an operator and a resolver of type full" in log


def test_resolver_imports_no_web_server_by_default() -> None:
    program = "import sys, natsfleet.resolver.app; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], cwd=REPOSITORY, check=True, capture_output=True).stdout
    assert {b"trio", b"starlette", b"uvicorn"} & set(modules.split()) == {b"trio"}
