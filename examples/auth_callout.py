"""An auth callout service that checks passwords against a JSON file. See docs/howto/auth-callout.md.

    python auth_callout.py --server nats://service:PASSWORD@localhost:4222 --issuer issuer.nk --users users.json

It needs `pip install nats-py PyJWT nkeys PyNaCl bcrypt`. The users file is read for each login:

    {"alice": {"password": "$2b$12$...", "account": "APP", "permissions": {"pub": {"allow": ["orders.>"]}}}}
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import json
import logging
import time
from pathlib import Path
from typing import Any

import bcrypt
import jwt
import nats
import nkeys
from jwt.algorithms import Algorithm
from nacl.exceptions import BadSignatureError, CryptoError
from nacl.public import Box, PrivateKey, PublicKey
from nacl.signing import VerifyKey
from nats.aio.msg import Msg

ALGORITHM = "ed25519-nkey"
SESSION_S = 3600
"""A client is disconnected after this time and logs in again, so removing a user from the file takes effect."""
CLOCK_SKEW_S = 5
CONCURRENT_LOGINS_MAX = 64
UNKNOWN_USER_HASH = bcrypt.hashpw(b"", bcrypt.gensalt()).decode()
"""Checked for an unknown name, so that the response time does not reveal which names exist."""

log = logging.getLogger("auth_callout")


def raw_public_key(nkey: str) -> bytes:
    return base64.b32decode(nkey)[1:-2]


class NkeyAlgorithm(Algorithm):
    """Signs with an nkey pair and verifies with a public nkey."""

    def prepare_key(self, key: Any) -> Any:
        return key

    def sign(self, msg: bytes, key: nkeys.KeyPair) -> bytes:
        return bytes(key.sign(msg))

    def verify(self, msg: bytes, key: str, sig: bytes) -> bool:
        try:
            VerifyKey(raw_public_key(key)).verify(msg, sig)
        except BadSignatureError:
            return False
        return True

    @staticmethod
    def to_jwk(key_obj: Any, as_dict: bool = False) -> Any:
        raise jwt.InvalidKeyError("nkeys have no JWK form")

    @staticmethod
    def from_jwk(jwk: Any) -> Any:
        raise jwt.InvalidKeyError("nkeys have no JWK form")


jwt.register_algorithm(ALGORITHM, NkeyAlgorithm())


def issue(key: nkeys.KeyPair, claims: dict[str, Any]) -> str:
    return jwt.encode({**claims, "iss": key.public_key.decode(), "iat": int(time.time())}, key, algorithm=ALGORITHM)


def read_key(path: str) -> nkeys.KeyPair:
    return nkeys.from_seed(Path(path).read_bytes().strip())


def read_xkey(path: str) -> PrivateKey:
    """Read a curve key's seed, which the nkeys package does not support."""
    return PrivateKey(base64.b32decode(Path(path).read_text().strip() + "======")[2:-2])


class Service:
    def __init__(self, arguments: argparse.Namespace) -> None:
        self.users = Path(arguments.users)
        self.issuer = read_key(arguments.issuer)
        self.xkey = read_xkey(arguments.xkey) if arguments.xkey else None
        self.account_keys = {key.public_key.decode(): key for key in map(read_key, arguments.account_key)}
        self.slots = asyncio.Semaphore(CONCURRENT_LOGINS_MAX)
        self.tasks: set[asyncio.Task[None]] = set()

    async def on_request(self, message: Msg) -> None:
        """Answer each request in its own task, so that a slow check delays no other login."""
        await self.slots.acquire()
        task = asyncio.create_task(self.answer(message))
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def answer(self, message: Msg) -> None:
        try:
            reply = await asyncio.to_thread(self.build_reply, message)
        except (jwt.PyJWTError, CryptoError, KeyError, ValueError, OSError) as error:
            log.error("cannot handle a request: %r", error)
            reply = b""  # refuses the login without waiting for the timeout
        finally:
            self.slots.release()
        await message.respond(reply)

    def build_reply(self, message: Msg) -> bytes:
        if self.xkey is None:
            return self.decide(message.data)
        box = Box(self.xkey, PublicKey(raw_public_key((message.headers or {})["Nats-Server-Xkey"])))
        return b"xkv1" + box.encrypt(self.decide(box.decrypt(message.data.removeprefix(b"xkv1"))))

    def decide(self, token: bytes) -> bytes:
        server_id = jwt.decode(token, options={"verify_signature": False})["iss"]
        claims = jwt.decode(token, server_id, [ALGORITHM], audience="nats-authorization-request", leeway=CLOCK_SKEW_S)
        user_nkey, credentials = claims["nats"]["user_nkey"], claims["nats"]["connect_opts"]
        name = credentials.get("user", "")
        user = json.loads(self.users.read_text()).get(name)
        stored = UNKNOWN_USER_HASH if user is None else user["password"]
        if bcrypt.checkpw(credentials.get("pass", "").encode()[:72], stored.encode()) and user is not None:
            log.info("admitted %r to %s", name, user["account"])
            outcome = {"jwt": self.user_jwt(user_nkey, name=name, user=user)}
        else:
            log.info("refused %r", name)
            outcome = {"error": "wrong user name or password"}
        response = {"type": "authorization_response", "version": 2, **outcome}
        return issue(self.issuer, {"sub": user_nkey, "aud": server_id, "nats": response}).encode()

    def user_jwt(self, user_nkey: str, *, name: str, user: dict[str, Any]) -> str:
        """In configuration mode `aud` selects the account. In operator mode the key that signs does."""
        key = self.account_keys[user["account"]] if self.account_keys else self.issuer
        grants = {"type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1, **user.get("permissions", {})}
        expires_s = int(time.time()) + SESSION_S
        return issue(key, {"sub": user_nkey, "aud": user["account"], "name": name, "exp": expires_s, "nats": grants})


async def main() -> None:
    parser = argparse.ArgumentParser(description="An auth callout service that checks passwords against a JSON file.")
    parser.add_argument("--server", default="nats://localhost:4222", help="with user and password, unless --creds")
    parser.add_argument("--users", required=True, help="the users file")
    parser.add_argument("--issuer", required=True, help="seed file of the issuer, or of the callout account")
    parser.add_argument("--xkey", help="seed file of the curve key, if requests are encrypted")
    parser.add_argument("--creds", help="operator mode: the service's credentials file")
    parser.add_argument(
        "--account-key", action="append", default=[], help="operator mode: seed file of a user's account"
    )
    arguments = parser.parse_args()
    service = Service(arguments)
    connection = await nats.connect(arguments.server, user_credentials=arguments.creds, max_reconnect_attempts=-1)
    await connection.subscribe("$SYS.REQ.USER.AUTH", queue="auth", cb=service.on_request)
    await connection.flush()
    log.info("ready")
    await asyncio.Event().wait()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(main())
