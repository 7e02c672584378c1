"""Seeded mutations of valid JWTs."""

from __future__ import annotations

import base64
import json
import string
from random import Random
from typing import Any

from tests.kit.jwts import Issuer

CHARACTERS = string.ascii_letters + string.digits + "-_.=+/ \r\n\0é"
ODD_VALUES = (
    *(None, True, False, 0, 1, 2, 3, -1, -2, 1.5, 1 << 31, (1 << 63) - 1, -(1 << 63), 1 << 64),
    *("", " ", "*", ">", "a b", "a..b", "a.>.b", "$1", "{{name()}}", "{{", "é", "\0", "../x", "a" * 300, "24:00:00"),
    *([], [""], [None], [1], ["*"], [[]], [{}], {}, {"": {}}, {"allow": 1}, {"deny": [">"]}),
)


def encode_segment(value: Any) -> str:
    return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")


def decode_segment(segment: str) -> Any:
    return json.loads(base64.urlsafe_b64decode(segment + "=" * (-len(segment) % 4)))


def mutate_text(token: str, random: Random) -> str:
    """Replace, insert or remove a character, truncate the token, or rearrange its segments."""
    at, character = random.randrange(len(token)), random.choice(CHARACTERS)
    segments = token.split(".")
    return random.choice(
        (
            *(token[:at] + character + token[at + 1 :],) * 4,
            token[:at] + character + token[at:],
            token[:at] + token[at + 1 :],
            token[:at],
            ".".join(random.choices(segments, k=random.randint(1, 4))),
            ".".join((encode_segment({"typ": "JWT", "alg": random.choice(("none", "HS256"))}), segments[1], "")),
        )
    )


def mutate_claims(token: str, random: Random) -> str:
    """Remove a claim, change the case of its name, or give it an odd value. The signature is left as it was."""
    header, payload, signature = token.split(".")
    claims = decode_segment(payload)
    parent, key = random.choice(list(_places(claims)))
    value = parent.pop(key)
    if isinstance(parent, list):
        parent.insert(key, random.choice(ODD_VALUES))
    elif (action := random.randrange(8)) == 0:
        parent[key.swapcase()] = value
    elif action > 1:
        parent[key] = random.choice(ODD_VALUES)
    return ".".join((header, encode_segment(claims), signature))


def resign(token: str, signer: Issuer, **claims: Any) -> str:
    """Sign a version 2 token again, after setting these top-level claims."""
    header, payload, _ = token.split(".")
    signed = f"{header}.{encode_segment(decode_segment(payload) | claims)}"
    return f"{signed}.{signer.sign(signed)}"


def describe_change(token: str, mutated: str) -> str:
    """Name the claims of `mutated` that differ from `token`, for a failure message."""
    before, after = (set(_leaves(decode_segment(text.split(".")[1]), "")) for text in (token, mutated))
    return ", ".join(sorted(after - before)) or f"without {min(before - after, default='')}"


def _leaves(value: Any, path: str):
    if not value or not isinstance(value, dict | list):
        yield f"{path}={json.dumps(value)[:30]}"
        return
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        yield from _leaves(item, f"{path}/{key}")


def _places(value: Any):
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        yield value, key
        if isinstance(item, dict | list):
            yield from _places(item)
