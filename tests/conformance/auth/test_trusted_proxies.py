"""Trusted proxies: authentication, monitoring and reload."""

from __future__ import annotations

import base64
import signal
from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit import monitoring
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.user_keys import UserKey, encode_base64url

PROXY, SECOND, UNTRUSTED, NKEY = UserKey(), UserKey(), UserKey(), UserKey()


def build_proxies_config(*keys: UserKey) -> str:
    return f"proxies {{ trusted: [ {', '.join(f'{{ key: {key.public} }}' for key in keys)} ] }}\n"


USERS = f"""authorization {{ users: [
  {{ user: free, password: p }}
  {{ user: behind, password: p, proxy_required: true }}
  {{ nkey: {NKEY.public}, proxy_required: true }}
] }}
"""


async def connect_via(server: Server, dial: Dial, proxy: UserKey | None, **options: Any) -> RawClient:
    """Connect and send CONNECT and PING, with the signature of `proxy` if given."""
    client: RawClient = await dial(server)
    if proxy is not None:
        options["proxy_sig"] = encode_base64url(proxy.sign(client.info["nonce"]))
    await client.send_connect(**{"verbose": False} | options)
    await client.send(b"PING\r\n")
    return client


def as_user(name: str, password: str = "p") -> dict[str, str]:
    return {"user": name, "pass": password}


async def get_connz_row(server: Server, client: RawClient) -> dict[str, Any]:
    """Return the client's /connz row, whether open or closed."""
    cid = client.info["client_id"]

    async def find_row() -> dict[str, Any] | None:
        rows = (await monitoring.get(server, f"/connz?cid={cid}&state=any&auth=1")).json()["connections"]
        return rows[0] if rows else None

    entry: dict[str, Any] = await eventually(find_row, what=f"connection {cid} in connz")
    return entry


async def get_closed_row(server: Server, client: RawClient) -> dict[str, Any]:
    """Wait until /connz lists the client as closed and return its row."""

    async def find_row() -> dict[str, Any] | None:
        entry = await get_connz_row(server, client)
        return entry if "reason" in entry else None

    entry: dict[str, Any] = await eventually(find_row, what="a closed connection")
    return entry


async def test_monitoring_reports_proxy_keys(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(build_proxies_config(SECOND, PROXY) + USERS, monitoring=True)
    behind, free = (
        await connect_via(server, dial, PROXY, **as_user("behind")),
        await connect_via(server, dial, None, **as_user("free")),
    )
    for client in (behind, free):
        await client.expect(b"PONG\r\n")
    entry = await get_connz_row(server, behind)
    assert entry["proxy"] == {"key": PROXY.public}
    assert list(entry)[-1] == "proxy"
    assert "proxy" not in await get_connz_row(server, free)
    page = (await monitoring.get(server, "/varz")).json()
    assert page["proxies"] == {"trusted": [{"key": SECOND.public}, {"key": PROXY.public}]}


async def test_varz_omits_unconfigured_proxies(shared_server: StartServer) -> None:
    assert "proxies" not in (await monitoring.get(shared_server("", monitoring=True), "/varz")).json()


async def test_proxy_is_verified_without_auth(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(build_proxies_config(PROXY), monitoring=True)
    client = await connect_via(server, dial, PROXY)
    await client.expect(b"PONG\r\n")
    assert (await get_connz_row(server, client))["proxy"] == {"key": PROXY.public}
    untrusted = await connect_via(server, dial, UNTRUSTED)
    await untrusted.expect_err_and_close("Authorization Violation")


async def test_signature_is_ignored_without_trusted_proxies(shared_server: StartServer, dial: Dial) -> None:
    client = await dial(shared_server("", monitoring=True))
    await client.connect(proxy_sig="nonsense")


async def test_nkey_user_with_proxy_required(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(build_proxies_config(PROXY) + USERS, monitoring=True)
    for proxy in (None, PROXY):
        client = await dial(server)
        options = NKEY.credentials(client.info["nonce"])
        if proxy is None:
            await client.send_connect(**options)
            await client.expect_err_and_close("Authorization Violation")
        else:
            await client.connect(**options, proxy_sig=encode_base64url(proxy.sign(client.info["nonce"])))


@pytest.mark.parametrize(
    ("proxy", "options", "reason", "logged"),
    [
        (None, as_user("behind"), "Proxy Required", ["proxy connection required"]),
        (None, as_user("behind", "x"), "Proxy Required", ["proxy connection required"]),
        (UNTRUSTED, as_user("free"), "Proxy Not Trusted", ["proxy is not trusted"]),
        (PROXY, as_user("behind", "x"), "Authentication Failure", []),
    ],
)
async def test_rejection_reason_is_recorded(
    shared_server: StartServer,
    dial: Dial,
    proxy: UserKey | None,
    options: dict[str, str],
    reason: str,
    logged: list[str],
) -> None:
    server = shared_server(build_proxies_config(PROXY) + USERS, monitoring=True, args=["-D"])
    client = await connect_via(server, dial, proxy, **options)
    await client.expect_err_and_close("Authorization Violation")
    entry = await get_closed_row(server, client)
    assert (entry["reason"], entry["authorized_user"]) == (reason, options["user"])
    assert entry.get("proxy") == ({"key": PROXY.public} if proxy is PROXY else None)
    end = f"cid:{client.info['client_id']} - Client connection closed: {reason}"
    await eventually(lambda: end in server.log_text(), what=end)
    prefix = f" - cid:{client.info['client_id']} - "
    lines = [line.partition(prefix)[2] for line in server.log_text().splitlines() if prefix in line]
    assert [line for line in lines if "roxy" in line and "closed" not in line] == logged
    assert f'authentication error - User "{options["user"]}"' in lines


@pytest.mark.parametrize("encoding", ["nonsense", "padded", "standard"])
async def test_signature_must_be_unpadded_base64url(shared_server: StartServer, dial: Dial, encoding: str) -> None:
    server = shared_server(build_proxies_config(PROXY) + USERS, monitoring=True, args=["-D"])
    client = await dial(server)
    signature = PROXY.sign(client.info["nonce"])
    text = {
        "nonsense": "!!!",
        "padded": base64.urlsafe_b64encode(signature).decode(),
        "standard": base64.b64encode(signature).decode(),
    }[encoding]
    await client.send_connect(**as_user("free"), proxy_sig=text)
    await client.expect_err_and_close("Authorization Violation")
    prefix = f" - cid:{client.info['client_id']} - "
    for logged in ("Proxy signature not valid base64", "proxy is not trusted"):
        await eventually(lambda logged=logged: prefix + logged in server.log_text(), what=logged)  # type: ignore[misc]


@pytest.mark.parametrize("block", ["user: u, password: p", "token: t"])
async def test_proxy_required_in_authorization_block(shared_server: StartServer, dial: Dial, block: str) -> None:
    server = shared_server(
        f"{build_proxies_config(PROXY)}authorization {{ {block}, proxy_required: true }}", monitoring=True
    )
    options = as_user("u") if "user" in block else {"auth_token": "t"}
    rejected = await connect_via(server, dial, None, **options)
    await rejected.expect_err_and_close("Authorization Violation")
    assert (await get_closed_row(server, rejected))["reason"] == "Proxy Required"
    await (await connect_via(server, dial, PROXY, **options)).expect(b"PONG\r\n")


async def test_no_auth_user_with_proxy_required(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(build_proxies_config(PROXY) + USERS + "no_auth_user: behind", monitoring=True)
    await (await connect_via(server, dial, PROXY)).expect(b"PONG\r\n")
    rejected = await connect_via(server, dial, None)
    await rejected.expect_err_and_close("Authorization Violation")
    entry = await get_closed_row(server, rejected)
    assert (entry["reason"], entry["authorized_user"]) == ("Proxy Required", "behind")
    silent = await dial(server)
    await silent.send(b"PING\r\n")
    await silent.expect_err_and_close("Authorization Violation")
    assert (await get_closed_row(server, silent))["reason"] == "Authentication Failure"


async def test_proxy_signature_persists_across_connects(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(build_proxies_config(PROXY) + USERS, monitoring=True)
    client = await connect_via(server, dial, PROXY, **as_user("free"))
    await client.expect(b"PONG\r\n")
    await client.connect(**as_user("behind"))
    assert (await get_connz_row(server, client))["proxy"] == {"key": PROXY.public}
    await client.send_connect(**as_user("behind"), proxy_sig=encode_base64url(UNTRUSTED.sign(client.info["nonce"])))
    await client.expect_err_and_close("Authorization Violation")
    entry = await get_closed_row(server, client)
    assert (entry["reason"], entry["proxy"]) == ("Proxy Not Trusted", {"key": PROXY.public})


async def test_reload_disconnects_removed_proxy(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(
        server_kind, config=build_proxies_config(PROXY, SECOND), monitoring=True, args=["-D"]
    ) as server:
        removed, kept, direct = [await connect_via(server, dial, proxy) for proxy in (PROXY, SECOND, None)]
        for client in (removed, kept, direct):
            await client.expect(b"PONG\r\n")
        server.write_config(build_proxies_config(UNTRUSTED, SECOND))
        server.signal(signal.SIGHUP)
        await removed.expect_err_and_close("Authorization Violation")
        entry = await get_closed_row(server, removed)
        assert (entry["reason"], entry["proxy"]) == ("Proxy Not Trusted", {"key": PROXY.public})
        for keys, change in ((PROXY, "removed"), (UNTRUSTED, "added")):
            line = f'Reloaded: proxies trusted keys ["{keys.public}"] were {change}'
            await eventually(lambda line=line: line in server.log_text(), what=line)  # type: ignore[misc]
        for client in (kept, direct):
            await client.ping_pong()
        await (await connect_via(server, dial, UNTRUSTED)).expect(b"PONG\r\n")


async def test_reload_with_proxy_required_keeps_proxied_clients(server_kind: ServerKind, dial: Dial) -> None:
    users = "authorization {{ users: [ {{ user: u, password: p{} }} ] }}\n"
    config = build_proxies_config(PROXY) + users.format("")
    async with running_server(server_kind, config=config, monitoring=True, args=["-D"]) as server:
        proxied, direct = [await connect_via(server, dial, proxy, **as_user("u")) for proxy in (PROXY, None)]
        for client in (proxied, direct):
            await client.expect(b"PONG\r\n")
        server.write_config(build_proxies_config(PROXY) + users.format(", proxy_required: true"))
        server.signal(signal.SIGHUP)
        await direct.expect_err_and_close("Authorization Violation")
        assert (await get_closed_row(server, direct))["reason"] == "Proxy Required"
        logged = f'cid:{direct.info["client_id"]} - "$G/user:u" - proxy connection required'
        await eventually(lambda: logged in server.log_text(), what=logged)
        await proxied.ping_pong()


async def test_reload_with_first_proxy_enables_nonce(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=build_proxies_config(), monitoring=True) as server:
        assert "nonce" not in (await dial(server)).info
        assert (await monitoring.get(server, "/varz")).json()["proxies"] == {}
        server.write_config(build_proxies_config(PROXY))
        server.signal(signal.SIGHUP)

        async def info_has_nonce() -> bool:
            return "nonce" in (await dial(server)).info

        await eventually(info_has_nonce, what="a nonce")
        await (await connect_via(server, dial, PROXY)).expect(b"PONG\r\n")
