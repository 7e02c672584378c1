"""The console admits nobody whom the client port would refuse from the same place, directly or through nginx."""

import json
import sys
import time
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import bcrypt
import pytest
import trio

from tests.kit import jwts
from tests.kit.auth_callout import SERVICE_LOGIN, CalloutService, callout_config
from tests.kit.network_namespaces import network_namespaces
from tests.kit.nginx import nginx
from tests.kit.raw_client import RawClient
from tests.kit.servers import REPOSITORY

FORGED = {"Host": "localhost:8222", "X-Forwarded-For": "127.0.0.1", "X-Forwarded-Proto": "https"}
GUESSES = {
    "nothing": {},
    "made-up token": {"token": "made up"},
    "made-up password": {"user": "nobody", "password": "made up"},
    "only a password": {"password": "made up"},
    "made-up key": {"creds": jwts.Issuer("user").seed},
}


class Mode(NamedTuple):
    """The names of the `logins` that present a secret which the server checks start with `+`."""

    config: str
    logins: dict


def password(name):
    return {"user": name, "password": "secret"}


def with_users(fleet, visitor_ip):
    key, hashed = jwts.Issuer("user"), bcrypt.hashpw(b"secret", bcrypt.gensalt(4, prefix=b"2a")).decode()
    restrictions = {
        "plain": "",
        "websocket": "allowed_connection_types: [WEBSOCKET]",
        "standard": "allowed_connection_types: [STANDARD]",
        "proxied": "proxy_required: true",
    }
    users = [f"{{user: {name}, password: secret, {more}}}" for name, more in restrictions.items()]
    users += [f'{{user: hashed, password: "{hashed}"}}', "{user: sidecar}", f"{{nkey: {key.public}}}"]
    logins = {f"+{name}": password(name) for name in (*restrictions, "hashed")} | {"+nkey": {"creds": key.seed}}
    logins |= {"sidecar": {"user": "sidecar"}, "padded sidecar": {"user": "sidecar", "token": "made up"}}
    return Mode(f"accounts {{ APP {{ users: [{', '.join(users)}] }} }}\nno_auth_user: sidecar", logins)


def with_operator(fleet, visitor_ip):
    operator, system, app, full, scoped = (jwts.Issuer(kind) for kind in ("operator", *["account"] * 4))
    revoked, later = jwts.Issuer("user"), datetime.now(UTC) + timedelta(hours=6)
    times = [{"start": f"{later:%H}:00:00", "end": f"{later:%H}:30:00"}]
    scope = {
        "kind": "user_scope",
        "key": scoped.public,
        "role": "host",
        "template": {**jwts.UNLIMITED_USER, "src": ["127.0.0.0/8"]},
    }
    accounts = {
        system: jwts.account_jwt(system, operator),
        app: jwts.account_jwt(
            app, operator, signing_keys=[scope], revocations={revoked.public: int(time.time()) + 3600}
        ),
        full: jwts.account_jwt(full, operator, limits={"conn": 0}),
    }

    def creds(issuer=app, user=None, **claims):
        user = user or jwts.Issuer("user")
        return {"creds": jwts.format_creds_file(user, jwts.user_jwt(user, issuer, **claims))}

    scoped_user, sentinel = jwts.Issuer("user"), jwts.user_jwt(jwts.Issuer("user"), app, bearer_token=True)
    scoped_jwt = scoped.issue(scoped_user.public, {"type": "user", "version": 2, "issuer_account": app.public})
    logins = {
        "+plain": creds(),
        "+host only": creds(src=["127.0.0.0/8"]),
        "+office only": creds(src=[f"{visitor_ip}/32"]),
        "+scoped to the host": {"creds": jwts.format_creds_file(scoped_user, scoped_jwt)},
        "+other hours": creds(times=times, times_location="UTC"),
        "+expired": creds(members={"exp": 1000}),
        "+revoked": creds(user=revoked),
        "+websocket": creds(allowed_connection_types=["WEBSOCKET"]),
        "+full account": creds(full),
        "sentinel": {"creds": jwts.format_creds_file(jwts.Issuer("user"), sentinel)},
    }
    config = jwts.operator_config(operator, system_account=system.public) + jwts.resolver_preload_config(accounts)
    return Mode(f'{config}default_sentinel: "{sentinel}"', logins)


def with_tls(option):
    users = "authorization { users: [{user: a, password: secret}] }"
    return lambda fleet, visitor_ip: Mode(
        f"{fleet.tls('n1').replace('timeout', f'{option} timeout')}\n{users}", {"+a": password("a")}
    )


MODES = {
    "open": lambda *_: Mode("", {}),
    "token": lambda *_: Mode("authorization { token: secret }", {"+token": {"token": "secret"}}),
    "password": lambda *_: Mode("authorization { user: a, password: secret }", {"+a": password("a")}),
    "users": with_users,
    "operator": with_operator,
    "tls": with_tls(""),
    "certificates": with_tls("verify: true,"),
    "mapped": with_tls("verify_and_map: true,"),
    "callout": lambda *_: Mode(callout_config(), {f"+{name}": password(name) for name in ("anywhere", "host", "away")}),
}


async def serve_callout(address, task_status):
    """Admit the user `host` only from loopback, `away` from anywhere else, and `anywhere` always."""
    client = RawClient(await trio.open_tcp_stream(address, 4222))
    await client.read_initial_info()
    service = await CalloutService(await client.connect(verbose=False, **SERVICE_LOGIN)).open()
    task_status.started()
    while True:
        request = await service.next_request()
        place = "host" if request.nats["client_info"]["host"] == "127.0.0.1" else "away"
        is_admitted = request.nats["connect_opts"].get("user") in ("anywhere", place)
        await service.reply(request, request.admit() if is_admitted else request.response(error="not from there"))


async def probe(namespace, logins, client, consoles):
    command = ["ip", "netns", "exec", namespace, sys.executable, "-m", "tests.topology.console_probe"]
    task = json.dumps({"logins": logins, "client": client, "consoles": consoles}).encode()
    result = await trio.run_process(command, stdin=task, capture_stdout=True, cwd=REPOSITORY)
    return {way: set(names) for way, names in json.loads(result.stdout).items()}


SETUPS = [
    (listen, scheme, trust, mode)
    for listen in ("any", "loopback")
    for scheme, trust in (("http", "trusted"), ("http", "untrusted"), ("https", "trusted"), ("https", "untrusted"))
    for mode in MODES
    if (listen, mode) != ("loopback", "callout")  # The test's service is on another host.
]


@pytest.mark.parametrize(("listen", "scheme", "trust", "mode"), SETUPS)
async def test_console_admits_nobody_whom_the_client_port_refuses(fleet, nursery, listen, scheme, trust, mode):
    with network_namespaces(("n1", "far")) as networks:
        address = networks.address("n1")
        config, logins = MODES[mode](fleet, networks.address("far"))
        if scheme == "https" and "tls {" not in config:
            config += f"\n{fleet.tls('n1')}\nallow_non_tls: true"
        proxies = 'trusted_proxies: "127.0.0.1"' * (trust == "trusted")
        config += (
            f'\n{scheme}: "0.0.0.0:8222"\nfleet {{ console {{ login: true, {proxies} }}, trust_local_programs: true }}'
        )
        host = "0.0.0.0" if listen == "any" else "127.0.0.1"
        fleet.start("n1", config, listen=f"{host}:4222", network=networks.namespace("n1"))
        fleet["n1"].wait_ready()
        if mode == "callout":
            await nursery.start(serve_callout, address)
        direct = f"{scheme}://{address}:8222/ui"
        ways = {
            "direct": (direct, {}),
            "direct, forged": (direct, FORGED),
            "recipe": (f"https://{address}/nats/ui", {}),
            "recipe, forged": (f"https://{address}/nats/ui", FORGED),
            "bare": (f"http://{address}/ui", {}),
            "bare, as localhost": (f"http://{address}/ui", {"Origin": f"{scheme}://127.0.0.1:8222"}),
        }
        if trust == "untrusted":  # The manual forbids a trusted proxy that passes these headers on.
            ways["bare, forged"] = (f"http://{address}/ui", FORGED)
        upstream = f"{scheme}://127.0.0.1:8222"
        bare = f"server {{ listen 80; location / {{ proxy_pass {upstream}; }} }}"
        async with nginx(fleet, upstream, listen="443", more=bare, network=networks.namespace("n1")):
            far = await probe(networks.namespace("far"), logins | GUESSES, f"{address}:4222", ways)
            local_ways = {"local": (f"{scheme}://localhost:8222/ui", {})}
            near = await probe(networks.namespace("n1"), logins | GUESSES, "127.0.0.1:4222", local_ways)
    assert near["local"] == near["client"] and (near["client"] or mode in ("certificates", "mapped"))
    proved = {name for name in far.pop("client") if name.startswith("+")}
    assert {way: names - proved for way, names in far.items() if names - proved} == {}
    assert far["recipe"] == proved or trust == "untrusted"
    assert far["direct"] == proved or scheme == "http"
    assert proved or listen == "loopback" or mode in ("open", "certificates", "mapped")
