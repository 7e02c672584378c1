"""Valid conversations with each listener, split into the units that are mutated."""

from __future__ import annotations

import base64
import json
import ssl
from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from tests.fuzz.live import claims, mqtt_packets
from tests.fuzz.live.connection import json_line
from tests.fuzz.live.setups import CLUSTER, HOST, Json, Port, Setup, key
from tests.fuzz.live.variations import odd_text, sign, vary_token
from tests.fuzz.live.vocabulary import monitor_paths, query_parameters
from tests.fuzz.mutations import mutate, mutate_binary, mutate_bytes
from tests.kit import s2
from tests.kit.raw_mqtt import DISCONNECT, packet
from tests.kit.websocket_client import DEFLATE_OFFER, deflate, encode_frame

_PING: Final = b"PING\r\n"
_HEADERS: Final = b"NATS/1.0\r\nNats-Trace-Dest: trace\r\n\r\n"
_SIZES_AND_BODY: Final = b"%d %d\r\n%bhi\r\n" % (len(_HEADERS), len(_HEADERS) + 2, _HEADERS)
_UNUSED_ADDRESS: Final = f"{HOST}:9"


@dataclass(frozen=True, slots=True)
class Unit:
    """A line, a frame or a packet. `wrap` adds the framing of the layer below.

    The server closes the connection after a unit that `is_final`, and must answer one that `is_request` before the next.
    """

    content: bytes
    wrap: Callable[[bytes], bytes] = bytes
    mutator: Callable[[bytes, Random], bytes] = mutate
    is_final: bool = False
    is_request: bool = False

    def valid(self) -> bytes:
        return self.wrap(self.content)

    def mutated(self, random: Random) -> bytes:
        if self.wrap is not bytes and random.random() < 0.3:
            return mutate_binary(self.valid(), random)
        return self.wrap(self.mutator(self.content, random))


@dataclass(frozen=True, kw_only=True)
class Dialogue:
    """The server answers `ping` with `pong` once it has handled what precedes it. A compressed one is not read."""

    port: Port
    login: list[Unit]
    operations: list[Unit]
    ping: bytes = _PING
    pong: bytes = b"PONG\r\n"


def _units(*contents: bytes) -> list[Unit]:
    return [Unit(content, is_final=content.startswith(b"-ERR")) for content in contents]


def _credentials(setup: Setup, random: Random) -> Json:
    """Return a login that takes any of the server's ways to a decision."""
    if not setup.has_operator:
        nkey = {"nkey": key("user", "APP").public, "sig": "A" * 86}
        hashed = [{"user": name, "pass": "HASHED"} for name in ("HASHED", "SPARE")]
        return random.choice((setup.login("APP"), setup.delegated_login(), nkey, {"auth_token": "t"}, *hashed))
    account = key("account", random.choice(("APP", "APP", "SPARE", "AUTH", "unknown")))
    user = claims.user_claims(key("user", "APP").public, issuer=account.public)
    return {"jwt": vary_token(user, account, random), "sig": "A" * 86} if random.random() < 0.7 else setup.login("APP")


def _login(setup: Setup, random: Random, is_valid: bool) -> Json:
    return setup.login("APP") if is_valid else _credentials(setup, random)


def client(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    options = {
        "verbose": False,
        "pedantic": True,
        "name": "n",
        "lang": "go",
        "version": "1.0",
        "protocol": 1,
        "echo": True,
    }
    options |= {"headers": True, "no_responders": True, "tls_required": False}
    connect = json_line(b"CONNECT", options | _login(setup, random, is_valid))
    operations = _units(
        *(b"SUB a.* 1\r\n", b"SUB news.> workers 2\r\n", b"UNSUB 1 5\r\n", b"PONG\r\n", b"+OK\r\n", b"-ERR 'text'\r\n"),
        *(b"PUB a.b reply 2\r\nhi\r\n", b"HPUB help.a reply " + _SIZES_AND_BODY, connect),
        json_line(b"INFO", {"server_id": "X", "connect_urls": [_UNUSED_ADDRESS]}),
    )
    return Dialogue(port=Port.CLIENT, login=_units(connect), operations=operations)


def client_hello(context: ssl.SSLContext) -> Dialogue:
    outgoing = ssl.MemoryBIO()
    try:
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    except ssl.SSLWantReadError:
        pass
    hello = Unit(outgoing.read(), mutator=mutate_binary)
    return Dialogue(port=Port.CLIENT, login=[hello], operations=[], ping=b"", pong=b"\x16\x03")


def websocket(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    path, inner = random.choice((("/", client), ("/", client), ("/leafnode", leafnode), ("/mqtt", mqtt)))
    dialogue, is_compressed = inner(setup, random, is_valid), inner is not mqtt and random.random() < 0.5
    upgrade = (
        f"GET {path} HTTP/1.1\r\nHost: {HOST}:{Port.WEBSOCKET}\r\nUpgrade: websocket\r\nConnection: keep-alive, Upgrade\r\n"
        "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nOrigin: http://a.example:80\r\n"
        "Cookie: jwt=a; b=c\r\nX-Forwarded-For: 127.0.0.2, ::1\r\nUser-Agent: Mozilla/5.0 Version/15.0 Safari/605\r\n"
        + ("Sec-WebSocket-Protocol: mqtt\r\n" if inner is mqtt else "")
        + (f"Sec-WebSocket-Extensions: {DEFLATE_OFFER}\r\n\r\n" if is_compressed else "\r\n")
    )

    def wrap(data: bytes) -> bytes:
        return encode_frame(2, deflate(data), rsv=4) if is_compressed else encode_frame(2, data)

    def framed(unit: Unit) -> Unit:
        return replace(unit, wrap=lambda data: wrap(unit.wrap(data)))

    frames = (
        encode_frame(9, b"ping"),
        encode_frame(8, b"\x03\xe8bye"),
        encode_frame(1, b"PO", fin=False) + encode_frame(10, b"") + encode_frame(0, b"NG\r\n"),
    )
    return Dialogue(
        port=Port.WEBSOCKET,
        login=[Unit(upgrade.encode(), mutator=mutate_bytes, is_request=True), *map(framed, dialogue.login)],
        operations=[
            *map(framed, dialogue.operations),
            *(Unit(each, mutator=mutate_binary, is_final=True) for each in frames),
        ],
        ping=wrap(dialogue.ping),
        pong=b"" if is_compressed else dialogue.pong,
    )


def mqtt(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    def unit(encoded: bytes) -> Unit:
        return Unit(
            mqtt_packets.body_of(encoded),
            lambda body: packet(encoded[0], body),
            mutate_binary,
            encoded[0] == DISCONNECT,
        )

    version, login = random.choice((4, 5, 5)), _login(setup, random, is_valid)
    client_id = f"device{random.randrange(40)}"
    return Dialogue(
        port=Port.MQTT,
        login=[unit(mqtt_packets.connect(login, version=version, client_id=client_id, is_clean=random.random() < 0.5))],
        operations=list(map(unit, mqtt_packets.operations(version))),
        ping=mqtt_packets.PING,
        pong=mqtt_packets.PING_RESPONSE,
    )


def _server_info(random: Random) -> Json:
    """Return the INFO fields that all kinds of server send."""
    name = f"FAKE{random.randrange(1 << 30)}"
    return {
        "server_id": name,
        "server_name": name,
        "version": "2.15.1",
        "proto": 3,
        "go": "natsfleet",
        "headers": True,
        "host": HOST,
        "port": 9,
        "max_payload": 1 << 20,
        "auth_required": False,
        "domain": "",
        "throttles": True,
        "claims": True,
        "connect_urls": [_UNUSED_ADDRESS],
        "ws_connect_urls": [_UNUSED_ADDRESS],
        "leafnode_urls": [_UNUSED_ADDRESS],
    }


def _compress(dialogue: Dialogue) -> Dialogue:
    """Continue a dialogue with S2 after its login."""
    operations = [replace(unit, wrap=s2.encode_uncompressed) for unit in dialogue.operations]
    return replace(dialogue, operations=operations, ping=s2.encode_uncompressed(_PING), pong=b"")


def _leafnode_operations(info: Json) -> list[Unit]:
    return _units(
        *(b"LS+ a.*\r\n", b"LS+ a.b workers 3\r\n", b"LS- a.*\r\n", b"LS- a.b workers\r\n", b"LS+ $LDS.loop\r\n"),
        *(
            b"LMSG a.b reply 2\r\nhi\r\n",
            b"LMSG a.b + reply workers 2\r\nhi\r\n",
            b"HMSG help.a | workers " + _SIZES_AND_BODY,
        ),
        *(b"-ERR 'Permissions Violation for Publish to \"a\"'\r\n", json_line(b"INFO", info)),
    )


def leafnode(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    info = _server_info(random) | {"cluster": "edge", "remote_account": "A"}
    fields = {
        "name": info["server_id"],
        "server_id": info["server_id"],
        "version": "2.15.1",
        "cluster": "edge",
        "protocol": 3,
    }
    fields |= {
        "domain": "",
        "headers": True,
        "is_hub": False,
        "deny_pub": ["x.>"],
        "isolate": False,
        "jetstream": False,
    }
    fields |= {"remote_account": "A", "compress_mode": "off", "extends_jetstream": False}
    connect = json_line(b"CONNECT", fields | _login(setup, random, is_valid))
    return Dialogue(port=Port.LEAFNODE, login=_units(connect), operations=_leafnode_operations(info) + _units(connect))


def hub(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    info = _server_info(random) | {"cluster": "hub", "nonce": "n", "client_id": 7, "info_on_connect": True}
    info |= {"leafnode_urls": [f"{HOST}:{Port.FAKE_HUB}"]}
    permissions = {"import": {"allow": [">"], "deny": ["x"]}, "export": {"allow": [">"], "deny": ["y.*"]}}
    second = info | {"connect_info": True, "remote_account": "A", "shares_jetstream": False} | permissions
    login = _units(json_line(b"INFO", info), json_line(b"INFO", second))
    return Dialogue(port=Port.FAKE_HUB, login=login, operations=_leafnode_operations(second))


def _routed_operations(account: bytes) -> list[Unit]:
    lines = (
        *(b"RS+ @ a.*\r\n", b"RS+ @ a.b workers 3\r\n", b"RS- @ a.*\r\n", b"LS+ edge @ a.c\r\n", b"LS- edge @ a.c\r\n"),
        *(b"A+ @\r\n", b"A- @\r\n", b"RMSG @ a.b reply 2\r\nhi\r\n", b"RMSG @ a.b + reply workers 2\r\nhi\r\n"),
        *(b"HMSG @ help.a _GR_.abcdef.ghijkl.r " + _SIZES_AND_BODY, b"LMSG edge @ a.b | workers 2\r\nhi\r\n"),
        b"-ERR 'text'\r\n",
    )
    return _units(*(line.replace(b"@", account) for line in lines))


def _gateway_gossip(random: Random) -> Json:
    name = f"G{random.randrange(4)}"
    return {"gateway": name, "gateway_cmd": 1, "gateway_urls": [f"{HOST}:{Port.FAKE_GATEWAY}"]}


def route(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    app, is_compressed = setup.account("APP"), random.random() < 0.2
    info = _server_info(random) | {"cluster": CLUSTER, "lnoc": True, "lnocu": True, "gossip_mode": 0, "ldm": False}
    info |= {"ip": f"nats-route://{_UNUSED_ADDRESS}/", "gateway_url": _UNUSED_ADDRESS, "cluster_dynamic": False}
    if not is_valid:
        info |= random.choice(
            ({}, {}, {"route_pool_size": 3, "route_pool_idx": 1}, {"route_pool_size": 3, "route_account": app})
        )
    connect = {"name": info["server_id"], "cluster": CLUSTER, "headers": True, "user": "u", "pass": "p", "lnoc": True}
    first = info | {"compression": "s2_fast" if is_compressed else "off"}
    updates = (
        info | {"import": {"allow": ["a.>"]}, "export": {"deny": ["b"]}},
        info | {"server_id": "GOSSIPED", "server_name": "GOSSIPED"},
        info | {"route_account": app, "route_acc_add_reqid": "1"},
        info | _gateway_gossip(random),
    )
    dialogue = Dialogue(
        port=Port.ROUTE,
        login=_units(json_line(b"CONNECT", connect), json_line(b"INFO", first)),
        operations=_routed_operations(app.encode()) + _units(*(json_line(b"INFO", update) for update in updates)),
    )
    if is_compressed:
        return replace(
            _compress(dialogue), login=[*dialogue.login, Unit(json_line(b"INFO", first), s2.encode_uncompressed)]
        )
    return dialogue


def gateway(setup: Setup, random: Random, is_valid: bool, port: Port = Port.GATEWAY) -> Dialogue:
    app, gossip = setup.account("APP").encode(), _gateway_gossip(random)
    info = (
        _server_info(random) | gossip | {"gateway_cmd": 0, "gateway_nrp": True, "gateway_iom": True, "meta_scope": "m"}
    )
    commands = [
        {**gossip, "gateway_cmd": each, "gateway_cmd_payload": base64.b64encode(app).decode()} for each in (2, 3)
    ]
    connect = {"name": info["server_id"], "gateway": gossip["gateway"], "user": "u", "pass": "p", "headers": True}
    updates = (info, info | _gateway_gossip(random), *commands)
    # Messages come from the side that has dialed, and interest from the other.
    expected = (b"RMSG", b"HMSG") if port is Port.GATEWAY else (b"RS", b"A")
    operations = [replace(unit, is_final=not unit.content.startswith(expected)) for unit in _routed_operations(app)]
    return Dialogue(
        port=port,
        login=_units(json_line(b"CONNECT", connect), json_line(b"INFO", info)),
        operations=operations + _units(*(json_line(b"INFO", update) for update in updates)),
    )


def remote_gateway(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    dialogue = gateway(setup, random, is_valid, Port.FAKE_GATEWAY)
    return replace(dialogue, login=dialogue.login[1:])


def role_link(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    """A valid login depends on the router's challenge, so the caller performs it."""
    login = json.dumps({"version": 1, "role": "monitor", "nonce": "00" * 16, "proof": "00" * 32}).encode() + b"\n"
    operations = [*client(setup, random, True).operations, Unit(b"CTL WATCH 1 APP a.b\r\n", is_final=True)]
    return Dialogue(port=Port.ROLE_LINK, login=[] if is_valid else _units(login), operations=operations)


def _http(port: Port, method: bytes, path: bytes, random: Random, body: bytes = b"") -> Dialogue:
    def encode(text: bytes) -> bytes:
        return b"".join(b"%%%02x" % byte for byte in text[:2000])

    def vary_target(request: bytes, random: Random) -> bytes:
        if random.random() < 0.35:
            return mutate_bytes(request, random)
        names = random.sample(query_parameters(), random.choice((1, 3, 8)))
        query = b"&".join(b"%b=%b" % (name, random.choice((b"1", b"true", encode(odd_text(random))))) for name in names)
        return request.replace(
            b" HTTP/", b"%b?%b HTTP/" % (random.choice((b"",) * 5 + (encode(odd_text(random)),)), query), 1
        )

    headers = b'Host: h\r\nAccept-Encoding: gzip\r\nIf-None-Match: "a"\r\nContent-Length: %d\r\n\r\n' % len(body)
    request = Unit(b"%b %b HTTP/1.1\r\n%b%b" % (method, path, headers, body), mutator=vary_target)
    return Dialogue(port=port, login=[request], operations=[], ping=b"", pong=b"HTTP/1.1 ")


def monitor(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    if random.random() < 0.1:
        # `heap` is left out, because with a duration it traces allocations, which slows the router down.
        name = random.choice((b"", b"cmdline", b"goroutine", b"profile", b"symbol"))
        return _http(Port.PROFILER, b"GET", b"/debug/pprof/" + name, random)
    return _http(
        Port.MONITOR, random.choice((b"GET", b"GET", b"POST", b"HEAD")), random.choice(monitor_paths()), random
    )


def account_server(setup: Setup, random: Random, is_valid: bool) -> Dialogue:
    path, operator = b"/jwt/v1/accounts/" + key("account", "SPARE").public.encode(), key("operator", "O")
    if random.random() < 0.3:
        valid = claims.spare_account_claims(issued_s=2_000_000_000)
        token = random.choice((vary_token(valid, operator, random), sign(json.dumps(valid).encode(), operator)))
        return _http(Port.ACCOUNT_SERVER, b"POST", path, random, token.encode())
    paths = (path, path, b"/jwt/v1/accounts/", b"/jwt/v1/pack", b"/jwt/v1/operator", b"/jwt/v1/help", b"/healthz")
    return _http(Port.ACCOUNT_SERVER, b"GET", random.choice(paths), random)
