"""A scripted auth callout service, and the configurations that it serves."""

from __future__ import annotations

import base64
import binascii
import json
from dataclasses import dataclass
from typing import Any

from nacl.public import Box, PrivateKey, PublicKey
from nacl.signing import VerifyKey

from tests.kit.jwts import UNLIMITED_USER, Issuer, account_jwt, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.raw_client import Message, RawClient

AUTH_SUBJECT = "$SYS.REQ.USER.AUTH"
AUTH_ERROR_SUBJECT = "$SYS.ACCOUNT.CLIENT.AUTH.ERR"
VIOLATION = "Authorization Violation"
SERVICE_LOGIN = {"user": "service", "pass": "service", "headers": True}
ISSUER = Issuer("account")
"""Signs the replies in configuration mode."""


def _encode_nkey(prefix: bytes, raw: bytes) -> str:
    return base64.b32encode(prefix + raw + binascii.crc_hqx(prefix + raw, 0).to_bytes(2, "little")).decode().rstrip("=")


def _raw_key(public: str) -> bytes:
    return base64.b32decode(public)[1:-2]


class CurveKey:
    """A fresh xkey pair."""

    def __init__(self) -> None:
        self._private = PrivateKey.generate()
        self.public = _encode_nkey(b"\xb8", bytes(self._private.public_key))
        self.seed = _encode_nkey(b"\x95\xc0", bytes(self._private))

    def seal(self, message: bytes, *, peer: str, nonce: bytes | None = None) -> bytes:
        return b"xkv1" + Box(self._private, PublicKey(_raw_key(peer))).encrypt(message, nonce)

    def open(self, sealed: bytes, *, peer: str) -> bytes:
        assert sealed.startswith(b"xkv1"), sealed
        return Box(self._private, PublicKey(_raw_key(peer))).decrypt(sealed[4:])


XKEY = CurveKey()


def callout_config(*, callout: str = "", timeout_s: float = 30, accounts: str = "", auth_users: str = "") -> str:
    """Return a configuration whose service runs in AUTH. `callout` and `accounts` are added to those blocks."""
    return f"""
accounts {{
    AUTH {{ users: [{{user: service, password: service}}] }}
    APP {{ users: [{{user: app, password: app}}] }}
    SYS {{ users: [{{user: sys, password: sys}}] }}
    {accounts}
}}
system_account: SYS
authorization {{
    timeout: {timeout_s}
    auth_callout {{ issuer: {ISSUER.public}, account: AUTH, auth_users: [service, sys, {auth_users}]
        {callout} }}
}}
"""


@dataclass(frozen=True, kw_only=True)
class CalloutRequest:
    """A request and its verified claims."""

    message: Message
    claims: dict[str, Any]

    @property
    def nats(self) -> dict[str, Any]:
        nats: dict[str, Any] = self.claims["nats"]
        return nats

    def user_jwt(self, signer: Issuer = ISSUER, *, top: dict[str, Any] | None = None, **nats: Any) -> str:
        """Issue a user JWT for this request. `top` adds top-level claims; `aud` is APP by default."""
        members = {"aud": "APP", "sub": self.nats["user_nkey"], **(top or {})}
        return signer.issue(members.pop("sub"), {"type": "user", "version": 2, **nats}, **members)

    def response(self, signer: Issuer = ISSUER, *, top: dict[str, Any] | None = None, **nats: Any) -> bytes:
        """Issue a response with the `jwt` or `error` in `nats`."""
        members = {"aud": self.nats["server_id"]["id"], "sub": self.nats["user_nkey"], **(top or {})}
        return signer.issue(
            members.pop("sub"), {"type": "authorization_response", "version": 2, **nats}, **members
        ).encode()

    def admit(self, *, top: dict[str, Any] | None = None, **nats: Any) -> bytes:
        """Issue a configuration mode response around `user_jwt`."""
        return self.response(jwt=self.user_jwt(top=top, **nats))

    def seal(self, reply: bytes, key: CurveKey = XKEY) -> bytes:
        return key.seal(reply, peer=self.nats["server_id"]["xkey"])


def decode_request(message: Message) -> CalloutRequest:
    """Open a request if it is sealed, and verify that its issuer signed it."""
    token = message.payload
    if sender := message.header.partition(b"Nats-Server-Xkey: ")[2].strip():
        token = XKEY.open(token, peer=sender.decode())
    signed, _, signature = token.rpartition(b".")
    claims = json.loads(base64.urlsafe_b64decode(signed.split(b".")[1] + b"=="))
    VerifyKey(_raw_key(claims["iss"])).verify(signed, base64.urlsafe_b64decode(signature + b"=="))
    return CalloutRequest(message=message, claims=claims)


class CalloutService:
    """The test reads each request and sends the reply."""

    def __init__(self, client: RawClient) -> None:
        self.client = client

    async def open(self) -> CalloutService:
        await self.client.subscribe(AUTH_SUBJECT)
        return self

    async def next_request(self) -> CalloutRequest:
        return decode_request(await self.client.expect_message())

    async def reply(self, request: CalloutRequest, payload: bytes) -> None:
        await self.client.send(b"PUB %b %d\r\n%b\r\n" % (request.message.reply.encode(), len(payload), payload))

    async def start_login(self, client: RawClient, **options: Any) -> CalloutRequest:
        """Send CONNECT and return the request that it causes."""
        await client.send_connect(verbose=False, **options)
        return await self.next_request()

    async def admit(self, client: RawClient, *, top: dict[str, Any] | None = None, **nats: Any) -> RawClient:
        """Log the client in with these user claims, in configuration mode."""
        request = await self.start_login(client, user="alice")
        await self.reply(request, request.admit(top=top, **nats))
        await client.ping_pong()
        return client


async def next_error(watcher: RawClient, client: RawClient) -> dict[str, Any]:
    """Return the auth error event for `client`."""
    while (event := (await watcher.expect_message()).json())["client"]["id"] != client.info["client_id"]:
        pass
    return dict(event)


async def user_info(client: RawClient) -> dict[str, Any]:
    """Return the server's view of the client's user and account."""
    await client.send(b"SUB info 77\r\nUNSUB 77 1\r\nPUB $SYS.REQ.USER.INFO info 0\r\n\r\n")
    data: dict[str, Any] = (await client.expect_message()).json()["data"]
    return data


class OperatorCallout:
    """An operator whose account AUTH delegates logins to a service, which may place users in APP.

    AUTH and APP each have a plain signing key, and APP has a scoped one.
    """

    def __init__(self, *, sealed: bool = False, any_account: bool = False) -> None:
        self.operator = Issuer("operator")
        self.system, self.auth, self.app, self.other = (Issuer("account") for _ in range(4))
        self.auth_key, self.app_key, self.scoped_key = (Issuer("account") for _ in range(3))
        self.service_user = Issuer("user")
        self.sentinel = user_jwt(Issuer("user"), self.auth, bearer_token=True, tags=["t"], members={"name": "sentinel"})
        authorization = {
            "auth_users": [self.service_user.public],
            "allowed_accounts": ["*" if any_account else self.app.public],
            "xkey": XKEY.public if sealed else "",
        }
        self.accounts = {
            self.system: account_jwt(self.system, self.operator, name="SYS"),
            self.auth: account_jwt(
                self.auth, self.operator, authorization=authorization, signing_keys=[self.auth_key.public]
            ),
            self.app: self.app_jwt(),
            self.other: account_jwt(self.other, self.operator),
        }

    def app_jwt(self, **claims: Any) -> str:
        template = {"pub": {"allow": ["own.{{name()}}"]}, "sub": {}, **UNLIMITED_USER}
        keys = [self.app_key.public, {"kind": "user_scope", "key": self.scoped_key.public, "template": template}]
        return account_jwt(self.app, self.operator, **{"name": "APP", "signing_keys": keys, **claims})

    def config(self, *, resolver: str = "MEMORY", preload: bool = True) -> str:
        """Return a configuration that preloads every account, or only the system account."""
        accounts = self.accounts if preload else {self.system: self.accounts[self.system]}
        trusted = operator_jwt(self.operator, system_account=self.system.public)
        preloads = resolver_preload_config(accounts)
        return f'operator: "{trusted}"\nresolver: {resolver}\nauthorization {{ timeout: 30 }}\n{preloads}'

    async def connect(self, client: RawClient, account: Issuer) -> RawClient:
        """Log in to `account` as the user that bypasses the callout."""
        jwt, signature = user_jwt(self.service_user, account), self.service_user.sign(client.info["nonce"])
        return await client.connect(jwt=jwt, sig=signature, headers=True)
