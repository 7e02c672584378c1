"""Build the `authorization_request` JWT that asks the service about a login."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Struct, field

from natsfleet.router.auth.authenticate import is_user_jwt
from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.auth.result import Delegate
from natsfleet.shared.identity.jwt_signatures import issue_jwt

AUDIENCE: Final = "nats-authorization-request"
SECOND_NS: Final = 1_000_000_000


class RequestingServer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The request's `server_id` claim. `xkey` is set only if the request is sealed."""

    name: str
    host: str
    id: str
    version: str
    cluster: str = ""
    tags: tuple[str, ...] = ()
    xkey: str = ""


class _ClientInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    host: str
    id: int
    user: str = ""
    name: str = ""
    tags: tuple[str, ...] = ()
    name_tag: str = ""
    kind: str
    type: str = ""
    mqtt_id: str = ""
    nonce: str = ""


class _ConnectOptions(Struct, frozen=True, kw_only=True, omit_defaults=True):
    jwt: str = ""
    nkey: str = ""
    sig: str = ""
    auth_token: str = ""
    user: str = ""
    password: str = field(name="pass", default="")
    name: str = ""
    lang: str = ""
    version: str = ""
    protocol: int


class _ClientTls(Struct, frozen=True, kw_only=True, omit_defaults=True):
    version: str
    cipher: str
    verified_chains: tuple[tuple[str, ...], ...] = ()


class _Request(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: RequestingServer
    user_nkey: str
    client_info: _ClientInfo
    connect_opts: _ConnectOptions
    client_tls: _ClientTls | None = None
    type: str
    version: int


def encode_request(
    login: Delegate, *, server: RequestingServer, seed: str, user_nkey: str, chain: tuple[str, ...], now_ns: int
) -> bytes:
    """Sign a request with the server's `seed`. `chain` is the client's verified certificate chain in PEM, if any."""
    context, options = login.context, login.connect_options
    tls = None
    if context.tls:
        chains = (chain,) if chain else ()
        tls = _ClientTls(version=context.tls_version, cipher=context.tls_cipher, verified_chains=chains)
    request = _Request(
        server_id=server,
        user_nkey=user_nkey,
        client_info=_client_info(login),
        connect_opts=_ConnectOptions(
            jwt=options.jwt or (options.password if options.mqtt_client and is_user_jwt(options.password) else ""),
            nkey=options.nkey,
            sig=options.sig,
            auth_token=options.auth_token,
            user=options.user,
            password=options.password,
            name=options.name,
            lang=options.lang,
            version=options.version,
            protocol=options.protocol,
        ),
        client_tls=tls,
        type="authorization_request",
        version=2,
    )
    claims = {
        "aud": AUDIENCE,
        "exp": (now_ns + login.timeout_ns) // SECOND_NS,
        "iat": now_ns // SECOND_NS,
        "sub": login.issuer,
        "nats": msgspec.to_builtins(request),
    }
    return issue_jwt(claims, seed=seed).encode()


def _client_info(login: Delegate) -> _ClientInfo:
    context, sentinel = login.context, login.sentinel
    return _ClientInfo(
        host=context.remote_ip,
        id=context.cid,
        user=login.identity.user_id,
        name=login.connect_options.name,
        tags=() if sentinel is None else sentinel.tags,
        name_tag="" if sentinel is None else sentinel.name,
        kind="Leafnode" if context.listener is ListenerKind.LEAF else "Client",
        type=context.listener.client_type,
        mqtt_id=login.connect_options.mqtt_client,
        nonce=context.nonce.decode() if login.connect_options.sig else "",
    )
