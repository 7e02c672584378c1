"""What a client sends before it is logged in: PROXY headers, WebSocket upgrades and CONNECT."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from ipaddress import ip_address
from typing import Any, Final

from natsfleet.router.auth.authenticate import authenticate
from natsfleet.router.auth.connect_options import ConnectOptions, parse_connect_options
from natsfleet.router.auth.connect_trace import redact_connect
from natsfleet.router.auth.directory import ConnectionType, ListenerKind
from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.router.auth.result import Authorized
from natsfleet.router.connections.metadata import (
    PendingClient,
    decode_metadata,
    encode_metadata,
    log_prefix_from_metadata,
)
from natsfleet.router.listeners.proxy_protocol import ProxyHeader, ProxyHeaderError, parse_proxy_header
from natsfleet.router.websocket.cookies import cookie_credentials
from natsfleet.router.websocket.upgrade import NeedMore, UpgradeAccepted, UpgradeMachine, upgrade_rules
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.identity.nkeys import KeyKind
from natsfleet.shared.wire.origins import origin_policy
from tests.fuzz.engine import install
from tests.fuzz.keys import Nkey, encode
from tests.fuzz.mutations import mutate_binary
from tests.fuzz.runner import Parser, split_randomly
from tests.kit.config_files import options as load_options

USER: Final = Nkey(KeyKind.USER, "user")
CLIENT: Final = PendingClient(
    cid=1,
    listener=ListenerKind.CLIENT,
    connection_type=ConnectionType.STANDARD,
    ip="::1",
    port=1,
    nonce=b"n",
    started_ns=1,
)
CONFIGS: Final = (
    "",
    "authorization { token: t }",
    f"""authorization {{ users: [{{user: u, password: p}}, {{nkey: {USER.public}}}] }}
        proxies {{ trusted: [{{key: {USER.public}}}] }}""",
)
CONNECTS: Final = (
    {"verbose": False, "pedantic": True, "echo": True, "protocol": 1, "headers": True, "no_responders": True},
    {"user": "u", "pass": "p", "name": "n", "lang": "go", "version": "1.2.3", "tls_required": False},
    {"nkey": USER.public, "sig": USER.sign(CLIENT.nonce), "proxy_sig": USER.sign(CLIENT.nonce)},
    {"auth_token": "t", "jwt": "a.b.c", "account": "", "new_account": False},
)
WEBSOCKET: Final = WebsocketOptions(
    compression=True,
    same_origin=True,
    allowed_origins=("http://example.com:8080",),
    jwt_cookie="jwt",
    user_cookie="user",
)
COOKIES: Final = b'jwt=a.b.c; user="u"; other=%20'
UPGRADE: Final = (
    b"GET %b HTTP/1.1\r\nHost: example.com:8080\r\nUpgrade: websocket\r\nConnection: keep-alive, Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n%b\r\n"
)
UPGRADES: Final = (
    UPGRADE
    % (b"/a%20b?c=d", b"Origin: http://example.com:8080\r\nUser-Agent: Mozilla/5.0\r\nCookie: %b\r\n" % COOKIES),
    UPGRADE % (b"/leafnode", b"Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits=15\r\n"),
    UPGRADE % (b"http://example.com/mqtt", b"X-Forwarded-For: fe80::1, ::1\r\nNats-No-Masking: true\r\n"),
    UPGRADE % (b"/", b"Content-Length: 0\r\n"),
    UPGRADE % (b"/", b"Transfer-Encoding: chunked\r\n") + b"1\r\na\r\n0\r\n\r\n",
)
PROXY_V2: Final = b"\r\n\r\n\x00\r\nQUIT\n"


def parse_connect(data: bytes) -> ConnectOptions:
    redact_connect(data).encode()
    return parse_connect_options(data)


def parse_proxy(data: bytes) -> ProxyHeader | None:
    header = parse_proxy_header(data)
    return header if isinstance(header, ProxyHeader) else None


def check_source(header: ProxyHeader) -> None:
    if header.source is not None:
        ip_address(header.source.ip)
        assert 0 <= header.source.port < 1 << 16


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    configs = [install(load_options(text)) for text in CONFIGS]

    def log_in(connect: ConnectOptions) -> None:
        for config in configs:
            result = authenticate(connect_options=connect, context=CLIENT.auth_context, directory=config.directory)
            if isinstance(result, Authorized):
                log_prefix_from_metadata(1, decode_metadata(encode_metadata(CLIENT, connect, result))).encode()

    connects = [encode(fields) for fields in CONNECTS]
    yield Parser(
        name="client_connect",
        seeds=connects,
        parse=parse_connect,
        errors=(MalformedConnectError,),
        use=log_in,
        weight=3,
    )
    proxy = partial(Parser, parse=parse_proxy, errors=(ProxyHeaderError,), use=check_source)
    lines = (b"TCP4 192.0.2.1 192.0.2.2 1 65535", b"TCP6 ::ffff:192.0.2.1 ::1 1 2", b"UNKNOWN")
    yield proxy(name="proxy_v1", seeds=[b"PROXY %b\r\nPING\r\n" % line for line in lines])
    blocks = (b"\x21\x11\0\x0c" + bytes(12), b"\x21\x21\0\x28" + bytes(40), b"\x20\0\0\0")
    yield proxy(name="proxy_v2", seeds=[PROXY_V2 + block for block in blocks], mutate=mutate_binary)
    rules = upgrade_rules(WEBSOCKET, tls=False, leafnodes=True, mqtt=True)

    def upgrade(data: bytes) -> UpgradeAccepted | None:
        machine = UpgradeMachine(rules)
        for part in split_randomly(data):
            if not isinstance(outcome := machine.receive(part), NeedMore):
                return outcome if isinstance(outcome, UpgradeAccepted) else None
        return None

    yield Parser(
        name="websocket_upgrade",
        seeds=UPGRADES,
        parse=upgrade,
        use=lambda accepted: accepted.client_ip.encode(),
        weight=3,
    )
    yield Parser(
        name="websocket_cookies",
        seeds=[COOKIES],
        parse=lambda data: cookie_credentials(WEBSOCKET, [data.decode("latin-1")]),
    )

    def check_origin(data: bytes) -> bool | None:
        origin, _, host = data.decode("latin-1").partition(" ")
        policy = origin_policy(same_origin=True, allowed_origins=())
        return policy.check(origin, host_header=host, tls=True) is None or None

    yield Parser(
        name="websocket_origin",
        seeds=[b"https://Example.com:443/a example.com", b"https://u@[::1]:8 [::1]:8"],
        parse=check_origin,
    )
