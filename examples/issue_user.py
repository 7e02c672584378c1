"""Create a user and print its credentials file. No server is involved."""

from __future__ import annotations

import argparse
from pathlib import Path

import nkeys
from nats_jwt import create_user_seed, format_credentials, issue_user_jwt, public_key, read_key


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name")
    parser.add_argument("--account", required=True, help="the account's public key")
    parser.add_argument("--signing-key", required=True, type=Path, help="file with the seed of one of its signing keys")
    parser.add_argument("--publish", action="append", default=[], help="allow only these subjects")
    parser.add_argument("--subscribe", action="append", default=[], help="allow only these subjects")
    parser.add_argument("--lifetime", type=int, default=3600, help="in seconds")
    arguments = parser.parse_args()

    seed = create_user_seed()
    user_jwt = issue_user_jwt(
        public_key(nkeys.from_seed(seed.encode())),
        name=arguments.name,
        account=arguments.account,
        signing_key=read_key(arguments.signing_key),
        lifetime_s=arguments.lifetime,
        publish=arguments.publish,
        subscribe=arguments.subscribe,
    )
    print(format_credentials(user_jwt, seed), end="")


if __name__ == "__main__":
    main()
