"""Create a key, get a JWT for it from the sign-up service, and publish a message as that user."""

from __future__ import annotations

import argparse
import asyncio
import base64
import json
import os
import sys

import nats
import nkeys
from nats_jwt import create_user_seed, public_key


async def request_jwt(server: str, creds: str | None, *, name: str, token: str, key: str) -> str:
    """Ask the service for a JWT. All clients share `creds`, which should allow nothing but this request."""
    async with await nats.connect(server, user_credentials=creds) as client:
        request = json.dumps({"name": name, "token": token, "key": key})
        response = json.loads((await client.request("signup", request.encode(), timeout=10)).data)
    if "error" in response:
        sys.exit(f"Sign-up failed: {response['error']}")
    return str(response["jwt"])


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="The user's token is read from $SIGNUP_TOKEN.")
    parser.add_argument("name")
    parser.add_argument("--server", default="nats://127.0.0.1:4222")
    parser.add_argument("--signup-server", help="where the service listens, if not on --server")
    parser.add_argument("--creds", help="credentials for the request, unless the server needs none")
    arguments = parser.parse_args()

    key = nkeys.from_seed(create_user_seed().encode())
    user_jwt = await request_jwt(
        arguments.signup_server or arguments.server,
        arguments.creds,
        name=arguments.name,
        token=os.environ.get("SIGNUP_TOKEN", ""),
        key=public_key(key),
    )
    client = await nats.connect(
        arguments.server,
        user_jwt_cb=lambda: user_jwt.encode(),
        signature_cb=lambda nonce: base64.b64encode(key.sign(nonce.encode())),
    )
    subject = f"users.{arguments.name}.hello"
    await client.publish(subject, b"hello")
    await client.drain()
    print(f"Published to {subject}")


if __name__ == "__main__":
    asyncio.run(main())
