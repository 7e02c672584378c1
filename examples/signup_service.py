"""Answer sign-up requests over NATS with short-lived user JWTs. The service never sees a user's private key.

Request:  {"name": "alice", "token": "...", "key": "U..."}
Response: {"jwt": "..."} or {"error": "..."}
"""

from __future__ import annotations

import argparse
import asyncio
import hmac
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import nats
import nkeys
from nats.aio.msg import Msg
from nats_jwt import is_user_key, issue_user_jwt, read_key

SUBJECT = "signup"


@dataclass(frozen=True, kw_only=True)
class SignupService:
    """Issues users of `account`. `tokens` maps each name to its secret."""

    account: str
    signing_key: nkeys.KeyPair
    tokens: Mapping[str, str]
    lifetime_s: int

    def is_authorized(self, name: str, token: str) -> bool:
        """Replace this with a check against your own directory of users."""
        return name in self.tokens and hmac.compare_digest(self.tokens[name].encode(), token.encode(errors="replace"))

    def sign_up(self, body: bytes) -> dict[str, str]:
        try:
            request = json.loads(body)
        except (ValueError, RecursionError):
            request = None
        match request:
            case {"name": str(name), "token": str(token), "key": str(key)} if is_user_key(key):
                if not self.is_authorized(name, token):
                    return {"error": "unknown name or wrong token"}
                user_jwt = issue_user_jwt(
                    key,
                    name=name,
                    account=self.account,
                    signing_key=self.signing_key,
                    lifetime_s=self.lifetime_s,
                    publish=[f"users.{name}.>"],
                    subscribe=[f"users.{name}.>"],
                )
                return {"jwt": user_jwt}
            case _:
                return {"error": "expected JSON with a name, a token and a public user key"}

    async def respond(self, message: Msg) -> None:
        if message.reply:
            await message.respond(json.dumps(self.sign_up(message.data)).encode())


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default="nats://127.0.0.1:4222")
    parser.add_argument("--creds", help="the service's credentials, unless the server needs none")
    parser.add_argument("--account", required=True, help="the public key of the account that users join")
    parser.add_argument("--signing-key", required=True, type=Path, help="file with the seed of one of its signing keys")
    parser.add_argument("--tokens", required=True, type=Path, help='JSON file such as {"alice": "secret"}')
    parser.add_argument("--lifetime", type=int, default=3600, help="in seconds")
    arguments = parser.parse_args()

    service = SignupService(
        account=arguments.account,
        signing_key=read_key(arguments.signing_key),
        tokens=json.loads(arguments.tokens.read_bytes()),
        lifetime_s=arguments.lifetime,
    )
    client = await nats.connect(arguments.server, user_credentials=arguments.creds, max_reconnect_attempts=-1)
    # In a queue group, several instances share the requests.
    await client.subscribe(SUBJECT, queue="signup", cb=service.respond)
    await client.flush()
    print(f"Listening on {SUBJECT}", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
