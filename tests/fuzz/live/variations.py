"""Mutations that get past a first check: messages that stay well-framed, fields that keep their type, signed tokens."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, reduce
from operator import getitem
from random import Random
from typing import Final

from msgspec import inspect

from tests.fuzz.live.connection import Message
from tests.fuzz.live.vocabulary import header_names
from tests.fuzz.mutations import NUMBER_LOOKALIKES, NUMBERS, STRINGS, mutate, mutate_binary, mutate_bytes, mutate_json
from tests.kit.jwts import HEADER, Issuer
from tests.kit.user_keys import encode_base64url

SUBJECT_BYTES_MAX: Final = 1500
"""A subject and a reply subject of this size fit into a control line."""
DEPTH_MAX: Final = 4

INTEGERS: Final = (
    *(0, 1, 1, 2, 3, 10, -1, -2, 1000, 10**6, 10**8, 10**9, 10**10, 10**18, 10**30),
    *(sign * (1 << bits) + step for bits in (31, 32, 62, 63, 64) for sign in (1, -1) for step in (-1, 0)),
)
NAMES: Final = (
    *("S", "C", "P", "DEAD", "WQ", "s.a", "s.*", "s.>", "deliver.x", "g", "APP", "SYS", "50%", "cpu", "heap", "idle"),
    *("natsfleet.dead_letter.stream", "natsfleet.dead_letter.on", "natsfleet.stale_reads", "natsfleet.migrating"),
    *("_nats.level", "_nats.req.level", "2026-01-01T00:00:00Z", "x.{{partition(3,1)}}", "x.{{split(1,-)}}", "ext.API"),
)
HEADER_VALUES: Final = (
    *(b"1", b"2", b"+5", b"true", b"sub", b"all", b"eob", b"never", b"1s", b"S", b"s.a", b"s.b", b"trace", b"gzip"),
    *(b"snappy", b"@every 1s", b"@at 2026-01-01T00:00:00Z", b"@hourly", b"0 */5 1-3 * jan mon", b"Europe/Paris"),
    *(b"S 1 > > s.a", b'{"S":{"cnt.a":"1"}}', b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
    b'{"acc":"APP","svc":"APP","rtt":1,"id":1,"user":"u","server":"s","cluster":"C","start":"2026-01-01T00:00:00Z"}',
)

_SEPARATORS: Final = re.compile(rb"[ \t\r\n]")


def odd_text(random: Random) -> bytes:
    """Return a subject token, a header value or a query parameter."""
    match random.randrange(5):
        case 0:
            return random.choice(random.choice((NUMBERS, NUMBER_LOOKALIKES)))
        case 1:
            return random.choice(STRINGS).encode(errors="surrogatepass")
        case 2:
            return mutate_bytes(random.choice(NAMES).encode(), random)
        case _:
            return random.choice(NAMES).encode()


def vary(message: Message, random: Random, others: Sequence[bytes] = ()) -> Message:
    """Mutate the payload, the headers, the subject or the reply subject. `others` are payloads to copy from."""
    draw = random.random()
    if draw < (0.65 if message.payload else 0.25):
        is_binary = not message.payload[:64].isascii() or b"\0" in message.payload[:64]
        return replace(message, payload=(mutate_binary if is_binary else mutate)(message.payload, random, others))
    if draw < 0.82:
        return replace(message, headers=vary_headers(message.headers, random))
    if draw < 0.94:
        return replace(message, subject=vary_subject(message.subject, random))
    return replace(message, reply=vary_subject(message.reply or b"reply.a", random))


def vary_subject(subject: bytes, random: Random) -> bytes:
    """Change a token, most often the last one, which is where names are."""
    tokens = subject.split(b".")
    at = random.choice((-1, -1, random.randrange(len(tokens))))
    tokens[at] = random.choice((odd_text(random), mutate_bytes(tokens[at], random)))
    return _SEPARATORS.sub(b"\x0b", b".".join(tokens))[:SUBJECT_BYTES_MAX] or b"."


def vary_headers(headers: bytes, random: Random) -> bytes:
    """Add or change a header, or damage the block."""
    lines = (headers or b"NATS/1.0").strip().split(b"\r\n")
    for _ in range(random.choice((1, 1, 2, 3))):
        value = random.choice(HEADER_VALUES)
        if len(lines) > 1 and random.random() < 0.6:
            name, _, value = lines.pop(random.randrange(1, len(lines))).partition(b":")
        else:
            name = random.choice(header_names())
        lines.append(b"%b: %b" % (name, random.choice((value, mutate(value.strip(), random), odd_text(random)))))
    block = b"\r\n".join((*lines, b"", b""))
    return mutate_bytes(block, random) if random.random() < 0.2 else block


def graft(document: bytes, schema: type, random: Random, *, at: Sequence[str] = ()) -> bytes:
    """Give some fields of a JSON object extreme values of the type that the server's `schema` declares."""
    root = json.loads(document)
    _graft(reduce(getitem, at, root), _describe(schema), random)
    return json.dumps(root).encode()


@cache
def _describe(schema: type) -> inspect.Type:
    return inspect.type_info(schema)


def _graft(value: object, kind: inspect.Type, random: Random) -> object:
    while isinstance(kind, inspect.Metadata):
        kind = kind.type
    if not isinstance(kind, inspect.StructType) or not isinstance(value, dict) or not kind.fields:
        return _generate(kind, random, 1)
    nested = [field for field in kind.fields if isinstance(value.get(field.encode_name), dict)]
    for _ in range(random.choice((1, 1, 2, 3))):
        field = random.choice(nested if nested and random.random() < 0.8 else kind.fields)
        value[field.encode_name] = _graft(value.get(field.encode_name), field.type, random)
    return value


def _generate(kind: inspect.Type, random: Random, depth: int) -> object:
    def generate(inner: inspect.Type) -> object:
        return _generate(inner, random, depth + 1) if depth < DEPTH_MAX else None

    match kind:
        case inspect.Metadata():
            return _generate(kind.type, random, depth)
        case inspect.UnionType():
            return _generate(random.choice(kind.types), random, depth)
        case inspect.LiteralType():
            return random.choice(kind.values)
        case inspect.BoolType():
            return random.random() < 0.8
        case inspect.IntType():
            return random.choice(INTEGERS)
        case inspect.CollectionType():
            return [generate(kind.item_type) for _ in range(random.choice((1, 1, 2, 5)))]
        case inspect.DictType():
            return {str(generate(kind.key_type)): generate(kind.value_type) for _ in range(random.choice((1, 2)))}
        case inspect.StructType():
            fields = [field for field in kind.fields if field.required or random.random() < 0.4]
            return {field.encode_name: generate(field.type) for field in fields}
        case _:
            return random.choice(random.choice((NAMES, STRINGS)))


def sign(claims: bytes, issuer: Issuer) -> str:
    """Return a JWT with a valid signature, whatever the claims are."""
    signed = f"{encode_base64url(json.dumps(HEADER).encode())}.{encode_base64url(claims)}"
    return f"{signed}.{issuer.sign(signed)}"


def vary_token(claims: object, issuer: Issuer, random: Random) -> str:
    """Return a JWT with mutated claims and a valid signature, or rarely one that is damaged after signing."""
    encoded = json.dumps(claims).encode()
    if random.random() < 0.1:
        return mutate_bytes(sign(encoded, issuer).encode(), random).decode(errors="replace")
    return sign(mutate_json(encoded, random), issuer)
