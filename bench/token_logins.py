"""Compares the server's CPU time for logins with the tokens of an identity provider and with NATS user JWTs.

Every login has a token and permissions of its own, and each round has a new server, so no cache helps. The CPU time is that
of all the server's processes, from the first connection until the last has been closed.
"""

from __future__ import annotations

import argparse
import json
import socket
import statistics
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from bench.kit.process_table import cpu_seconds, process_tree
from tests.kit.identity_provider import SigningKey, key_set, usual_claims
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.servers import ServerKind, start_server

ISSUER = "https://id.example.com"
"""It is never contacted, because the keys are in a file."""
AT_ONCE = 50
WARM_UP = AT_ONCE
BASELINE = "NATS user JWT"

Credentials = Callable[[str], dict[str, str]]
"""Returns the fields of CONNECT for a nonce."""


class Case(NamedTuple):
    config: str
    files: dict[str, str]
    logins: list[Credentials]


def build_user_jwts(count: int, *, is_bearer: bool) -> Case:
    operator, account = Issuer("operator"), Issuer("account")

    def build_login(number: int) -> Credentials:
        user = Issuer("user")
        jwt = user_jwt(user, account, pub={"allow": [f"orders.till{number}.>"]}, bearer_token=is_bearer)
        return lambda nonce: {"jwt": jwt} if is_bearer else {"jwt": jwt, "sig": user.sign(nonce)}

    config = operator_config(operator) + resolver_preload_config({account: account_jwt(account, operator)})
    return Case(config, {}, [build_login(number) for number in range(count)])


def build_tokens(count: int, algorithm: str, *, groups: int = 2) -> Case:
    key, names = SigningKey("one", algorithm), [*(f"{number:036}" for number in range(groups - 1)), "tills"]

    def build_login(number: int) -> Credentials:
        token = key.sign(usual_claims(ISSUER, sub=f"till{number}", groups=names))
        return lambda nonce: {"auth_token": token}

    rule = '{ claims: { groups: tills }, account: SHOP, permissions: { publish: "orders.{{sub}}.>" } }'
    issuer = f'{{ issuer: "{ISSUER}", audience: nats, keys_file: "$FOLDER/keys.json", rules: [{rule}] }}'
    config = f"accounts {{ SHOP {{}} }}\nfleet {{ issuers: [{issuer}] }}\n"
    return Case(config, {"keys.json": key_set(key)}, [build_login(number) for number in range(count)])


def log_in(port: int, logins: Sequence[Credentials]) -> None:
    for start in range(0, len(logins), AT_ONCE):
        with ExitStack() as stack:
            answers = []
            for credentials in logins[start : start + AT_ONCE]:
                connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))
                lines = stack.enter_context(connection.makefile("rb"))
                nonce = json.loads(lines.readline().removeprefix(b"INFO ")).get("nonce", "")
                connect = json.dumps({"verbose": False, **credentials(nonce)})
                connection.sendall(f"CONNECT {connect}\r\nPING\r\n".encode())
                answers.append(lines)
            for lines in answers:
                if (answer := lines.readline()) != b"PONG\r\n":
                    raise RuntimeError(f"a login failed with {answer!r}")


def measure(case: Case) -> float:
    """Return the CPU seconds."""
    server = start_server(ServerKind.NATSFLEET, config=case.config, files=case.files)
    try:
        log_in(server.client_port, case.logins[:WARM_UP])
        pids = process_tree(server.pid)
        before_s = cpu_seconds(pids)
        log_in(server.client_port, case.logins[WARM_UP:])
        return cpu_seconds(pids) - before_s
    finally:
        server.stop()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.token_logins", description=__doc__)
    parser.add_argument("--logins", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=5)
    flags = parser.parse_args()
    count = flags.logins + WARM_UP
    cases = {
        BASELINE: build_user_jwts(count, is_bearer=False),
        "NATS user JWT, bearer": build_user_jwts(count, is_bearer=True),
        "issuer's token, RS256": build_tokens(count, "RS256"),
        "issuer's token, ES256": build_tokens(count, "ES256"),
        "issuer's token, RS256, 8 KiB": build_tokens(count, "RS256", groups=145),
    }
    rounds = [{name: measure(case) for name, case in cases.items()} for _ in range(flags.rounds)]
    baseline_s = statistics.median(each[BASELINE] for each in rounds)
    print(f"| {flags.logins:,} logins | Median CPU seconds | Range | Ratio |\n|---|---|---|---|")
    for name in cases:
        times_s = [each[name] for each in rounds]
        median_s = statistics.median(times_s)
        print(f"| {name} | {median_s:.2f} | {min(times_s):.2f} to {max(times_s):.2f} | {median_s / baseline_s:.2f} |")


if __name__ == "__main__":
    main()
