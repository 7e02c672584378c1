"""The configurations under test, and the credentials of their users.

The run has a network namespace of its own, so ports are fixed. Keys are derived from their names. Both keep the inputs
of a seed the same from one run to the next.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from enum import IntEnum
from functools import cache
from pathlib import Path
from typing import Final, TypeAlias

import bcrypt

from tests.kit.certificates import CertificateAuthority
from tests.kit.jwts import Issuer, account_jwt, operator_jwt, resolver_preload_config, user_jwt

Json: TypeAlias = dict[str, object]

HOST: Final = "127.0.0.1"
NODE: Final = "target"
PEER: Final = "companion"
CLUSTER: Final = "C"
PEER_PORT_OFFSET: Final = 100
LINK_TOKEN: Final = "the-token-of-the-role-link"
BYSTANDER: Final = "Bystander7Q"
"""The name of the bystander's account and stream. No input contains it."""


class Port(IntEnum):
    """The node listens on all of these but the last two, where it finds the fuzzer."""

    CLIENT = 4222
    ROLE_LINK = 4223
    WEBSOCKET = 4280
    MQTT = 1883
    ROUTE = 6222
    GATEWAY = 7222
    LEAFNODE = 7422
    MONITOR = 8222
    PROFILER = 8260
    ACCOUNT_SERVER = 9090
    FAKE_HUB = 9422
    FAKE_GATEWAY = 9222


@cache
def key(kind: str, name: str) -> Issuer:
    """Return the key pair that belongs to a name."""
    return Issuer(kind, entropy=hashlib.sha256(f"{kind} {name}".encode()).digest())


@dataclass(frozen=True, kw_only=True)
class Setup:
    """One way to run the node. A clustered node has a companion, because JetStream does not start on one alone."""

    name: str
    has_operator: bool
    is_clustered: bool
    has_separate_roles: bool

    def account(self, name: str) -> str:
        """Return the name by which the server knows an account."""
        return key("account", name).public if self.has_operator else name

    def login(self, account: str) -> Json:
        """Return the CONNECT fields of an account's user."""
        return {"jwt": bearer_jwt(account)} if self.has_operator else {"user": account, "pass": account}

    def delegated_login(self) -> Json:
        """Return CONNECT fields that the server passes to the auth callout service."""
        return {"user": "guest", "pass": "guest"} | ({"jwt": bearer_jwt("AUTH", "guest")} if self.has_operator else {})


SETUPS: Final = (
    Setup(name="accounts", has_operator=False, is_clustered=True, has_separate_roles=False),
    Setup(name="operator", has_operator=True, is_clustered=True, has_separate_roles=True),
    Setup(name="standalone", has_operator=False, is_clustered=False, has_separate_roles=False),
)


@cache
def bearer_jwt(account: str, user: str = "") -> str:
    return user_jwt(key("user", user or account), key("account", account), bearer_token=True, members={"iat": 1})


class Configuration:
    """Writes a setup's configuration. Successive generations differ in tracing, users and accounts."""

    def __init__(self, setup: Setup, folder: Path) -> None:
        self._setup = setup
        self._folder = folder
        self.authority = CertificateAuthority(folder)
        self._certificate = self.authority.issue_server()
        self._hash = bcrypt.hashpw(b"HASHED", bcrypt.gensalt(4, prefix=b"2a")).decode()
        self._operator = _operator_block() if setup.has_operator else ""

    def text(self, name: str, generation: int = 0) -> str:
        """Return the configuration of `NODE` or `PEER`."""
        setup, offset = self._setup, 0 if name == NODE else PEER_PORT_OFFSET
        is_traced = json.dumps(generation % 4 == 1)
        blocks = [
            f"server_name: {name}, server_tags: [{name}], trace: {is_traced}, debug: {is_traced}",
            "max_traced_msg_len: 200",
            f'jetstream {{ store_dir: "{self._folder / name}", max_mem: 1GB, max_file: 1GB }}',
            self._operator if setup.has_operator else self._accounts_block(generation),
        ]
        if setup.has_operator:
            blocks.append(f'resolver {{ type: full, dir: "{self._folder / name}-jwt", allow_delete: true }}')
        if setup.is_clustered:
            blocks += [
                f"""cluster {{ name: {CLUSTER}, listen: "{HOST}:{Port.ROUTE + offset}", compression: accept
                    routes: ["nats://{HOST}:{Port.ROUTE + PEER_PORT_OFFSET - offset}"] }}""",
                f'gateway {{ name: {CLUSTER}, listen: "{HOST}:{Port.GATEWAY + offset}" }}',
            ]
        return "\n".join([*blocks, self._listeners() if name == NODE else "", ""])

    def _listeners(self) -> str:
        setup, certificate = self._setup, self._certificate
        if setup.has_operator:
            fleet = f"""account_server {{ listen: "{HOST}:{Port.ACCOUNT_SERVER}" }}
                role_link {{ address: "{HOST}:{Port.ROLE_LINK}", token: "{LINK_TOKEN}" }}"""
        else:
            fleet = "" if setup.is_clustered else "routers: 2"
        # Other leafnodes are delegated to the callout service.
        users = ", ".join(f"{{user: {name}, password: {name}, account: {name}}}" for name in ("APP", "SYS"))
        return f"""
            http: "{HOST}:{Port.MONITOR}", prof_port: {Port.PROFILER}, allow_non_tls: true
            tls {{ cert_file: "{certificate.cert_file}", key_file: "{certificate.key_file}", timeout: 30 }}
            websocket {{ listen: "{HOST}:{Port.WEBSOCKET}", no_tls: true, compression: true }}
            mqtt {{ listen: "{HOST}:{Port.MQTT}", stream_replicas: 1, js_api_timeout: "30s" }}
            leafnodes {{
                listen: "{HOST}:{Port.LEAFNODE}", reconnect: 1
                authorization {{ timeout: 30, {"" if setup.has_operator else f"users: [{users}]"} }}
                remotes: [{{url: "nats://{HOST}:{Port.FAKE_HUB}", account: {setup.account("EXPORTER")}}}]
            }}
            fleet {{ {fleet} }}
        """

    def _accounts_block(self, generation: int) -> str:
        def users(*names: str) -> str:
            return ", ".join(f"{{user: {name}, password: {name}}}" for name in names)

        hashed = f'{{user: HASHED, password: "{self._hash}"}}' if generation % 3 < 2 else ""
        spare = f'SPARE {{ jetstream: on, users: [{{user: SPARE, password: "{self._hash}"}}] }}'
        return f"""
            accounts {{
                SYS {{ users: [{users("SYS")}] }}
                AUTH {{ users: [{users("AUTH")}] }}
                DELEGATED {{}}
                LIMITED {{ limits {{ max_connections: 10 }}, users: [{users("LIMITED")}] }}
                {BYSTANDER} {{ jetstream: on, users: [{users(BYSTANDER)}] }}
                EXPORTER {{
                    users: [{users("EXPORTER")}]
                    exports: [{{stream: "news.>"}}, {{service: "help.>", latency: {{sampling: 100, subject: latency}}}}]
                }}
                APP {{
                    jetstream {{ max_mem: 64MB, max_file: 64MB, max_streams: 64 }}
                    users: [{users("APP")}, {{nkey: {key("user", "APP").public}}}, {hashed}]
                    imports: [
                        {{stream: {{account: EXPORTER, subject: "news.>"}}}}
                        {{service: {{account: EXPORTER, subject: "help.>"}}, share: true}}
                    ]
                }}
                {spare if generation % 2 == 0 else ""}
            }}
            system_account: SYS
            authorization {{
                timeout: 30
                auth_callout {{
                    issuer: {key("account", "AUTH").public}, account: AUTH, auth_users: [AUTH]
                    allowed_accounts: [DELEGATED]
                }}
            }}
        """


def _operator_block() -> str:
    operator, exporter = key("operator", "O"), key("account", "EXPORTER").public
    storage = {"mem_storage": 64 << 20, "disk_storage": 64 << 20, "streams": 64, "consumer": -1}
    latency = {"sampling": 100, "results": "latency"}
    claims: dict[str, Json] = {
        "SYS": {},
        "DELEGATED": {},
        "LIMITED": {"limits": {"conn": 10}},
        BYSTANDER: {"limits": storage},
        "AUTH": {
            "authorization": {
                "auth_users": [key("user", "AUTH").public],
                "allowed_accounts": [key("account", "DELEGATED").public],
            }
        },
        "EXPORTER": {
            "exports": [
                {"subject": "news.>", "type": "stream"},
                {"subject": "help.>", "type": "service", "service_latency": latency},
            ]
        },
        "APP": {
            "limits": storage,
            "imports": [
                {"subject": "news.>", "type": "stream", "account": exporter},
                {"subject": "help.>", "type": "service", "account": exporter, "share": True},
            ],
        },
    }
    accounts = {key("account", name): fields for name, fields in claims.items()}
    trusted = operator_jwt(operator, system_account=key("account", "SYS").public)
    preload = {account: account_jwt(account, operator, **fields) for account, fields in accounts.items()}
    return f'operator: "{trusted}"\nauthorization {{ timeout: 30 }}\n{resolver_preload_config(preload)}'
