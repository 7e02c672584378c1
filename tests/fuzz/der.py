"""Mutations of DER that keep the enclosing lengths valid, so that they reach the fields of a certificate."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

from tests.fuzz.mutations import mutate_binary

SEQUENCE: Final = 0x30
_OCTET_STRING: Final = 0x04
_CONSTRUCTED: Final = 0x20
_TAGS: Final = bytes(
    (1, 2, 3, 4, 5, 6, 10, 12, 19, 20, 22, 23, 24, 28, 30, 0x30, 0x31, *range(0x80, 0x89), 0xA0, 0xA3, 0xA4)
)
_CONTENTS: Final = (b"", b"\0", b"\xff", b"\x01" * 600, b"00000101000000Z", b"99991231235959Z", b"00010101000000Z")


class Element(NamedTuple):
    tag: int
    content: bytes

    def encode(self) -> bytes:
        size = len(self.content)
        length = size.to_bytes(max((size.bit_length() + 7) // 8, 1))
        return bytes((self.tag,)) + (bytes((0x80 | len(length),)) if size >= 0x80 else b"") + length + self.content


def split(data: bytes) -> list[Element]:
    """Return the consecutive elements of `data`, or none if it is anything else."""
    elements, at = [], 0
    while at + 2 <= len(data):
        tag, size, at = data[at], data[at + 1], at + 2
        if size & 0x80:
            size, at = int.from_bytes(data[at : at + (size & 0x7F)]), at + (size & 0x7F)
        elements.append(Element(tag, data[at : at + size]))
        at += size
    return elements if at == len(data) else []


def mutate_der(data: bytes, random: Random, others: Sequence[bytes] = ()) -> bytes:
    """Change one element's tag or content, or remove or repeat it. Sometimes change raw bytes instead."""
    elements = split(data)
    if not elements or random.random() < 0.03:
        return mutate_binary(data, random, others)
    [index] = random.choices(range(len(elements)), [8 + len(element.content) ** 0.7 for element in elements])
    tag, content = chosen = elements[index]
    if (tag & _CONSTRUCTED or tag == _OCTET_STRING) and random.random() < 0.93:
        replacement = [Element(tag, mutate_der(content, random, others))]
    else:
        changed = [Element(tag, mutate_binary(content, random))]
        retagged = [Element(random.choice(_TAGS), content)]
        replaced = [Element(random.choice((tag, random.choice(_TAGS))), random.choice(_CONTENTS))]
        replacement = random.choice((changed, changed, changed, retagged, retagged, replaced, [], [chosen] * 2))
    elements[index : index + 1] = replacement
    return b"".join(element.encode() for element in elements)
