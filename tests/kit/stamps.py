"""Forges and reads the header `Natsfleet-Publisher`."""

from __future__ import annotations

import random
import re

from tests.kit.raw_client import Message

NAME = "Natsfleet-Publisher"
FORGED = "account=APP&user=forged"
_PIECES = (
    *(f"{name}{colon}{FORGED}" for name in (NAME, NAME.lower(), NAME.upper()) for colon in (": ", ":", " : ")),
    *("A: b", "&user=forged", " ", "\t", "\r", "\n", "xx"),
    *["\r\n"] * 8,
)


def forge_block(chance: random.Random) -> bytes:
    """Return a header block, often a malformed one, from which some client library may read a forged stamp."""
    start = chance.choice(["NATS/1.0\r\n"] * 4 + ["NATS/1.0", "NATS/1.0 ", ""])
    end = chance.choice(["\r\n\r\n"] * 4 + ["\r\n", "\n\n", "."])
    return (start + "".join(chance.choices(_PIECES, k=chance.randint(1, 6))) + end).encode()


def read_stamps(message: Message) -> list[str]:
    """Return every stamp that a lenient parser finds: in any case, after any line break, and with continuation lines."""
    pattern = rf"(?:\A|[\r\n]|\ANATS/1\.0.{{0,5}})[ \t]*{NAME}[ \t]*:[ \t]*([^\r\n]*(?:\r?\n[ \t][^\r\n]*)*)"
    return re.findall(pattern, message.header.decode(), re.IGNORECASE)


def encode_publish(subject: str, payload: bytes, headers: bytes = b"") -> bytes:
    sizes = f"{len(headers)} {len(headers) + len(payload)}" if headers else len(payload)
    return f"{'H' * bool(headers)}PUB {subject} {sizes}\r\n".encode() + headers + payload + b"\r\n"
