"""Seeded mutations of bytes, text and JSON. The result depends only on the input and the state of `random`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

INPUT_BYTES_MAX: Final = 1 << 18

NUMBERS: Final = (
    *(b"0", b"-0", b"1", b"-1", b"2", b"-2", b"3", b"5", b"7", b"100", b"101", b"255", b"256", b"65535", b"65536"),
    *(b"%d" % (sign * (1 << bits) + step) for bits in (31, 32, 63, 64) for sign in (1, -1) for step in (-1, 0)),
    *(b"1000000000", b"253402300800", b"-62135596801", b"9" * 30, b"9" * 400, b"9" * 5000),
    *(b"0.5", b"1.0", b"-1.5", b"1e3", b"1e19", b"1e308", b"1e999", b"-1e999", b"1e-999"),
    *(b"NaN", b"Infinity", b"-Infinity"),
)
# Text that `int`, `float` or `str.isdigit` accepts although it is not a JSON number.
NUMBER_LOOKALIKES: Final = tuple(
    text.encode()
    for text in ("+1", "01", "1_0", " 1", "0x10", ".5", "1.", "-", "²", "٣", "１", "inf", "nan", "0" * 5000)
)
INVALID_UTF8: Final = (b"\xff", b"\x80", b"\xc3", b"\xc0\x80", b"\xed\xa0\x80", b"\xf4\x90\x80\x80")
FRAGMENTS: Final = (
    *(bytes([byte]) for byte in b"\0\t\n\r \"#$%&'()*+,-./:;<=>?@[\\]`{|}~\x1c\x7f"),
    *(b"\r\n", b"\r\n\r\n", b"..", b".>", b".*", b"../", b"{{", b"}}", b"$1", b"%00", b"%ff", b"%zz", b"://", b"[::"),
    *(b"\\u0000", b"\\ud800", b"\\udfff", b"\\xff", b"null", b"true"),
    # Characters that Python treats as white space, or whose length changes with their case or normalization.
    *(character.encode() for character in "é\x85\xa0\u2028\ufeffİß\u212a℀😀"),
    *INVALID_UTF8,
)
STRINGS: Final = (
    *("", " ", "*", ">", ".", "a", "a.b", "a.*", "a.>", "a b", "a\tb", "a..b", ">.a", "a\r\nb", "\0", "é", "İ", "²"),
    *("\ud800", "a\udc80", "../..", "a/b", "$G", "$SYS", "$JS.API.>", "$1", "{{wildcard(1)}}", "{{", "%s", "{0}"),
    *("0", "-1", "9" * 5000, "1s", "-1s", "9999999999h", "true", "null", "{}", "[", ":", "[::1", "127.0.0.1:99999"),
    *("0001-01-01T00:00:00Z", "0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59.999999999-23:59", "24:00:00"),
    *("0000-00-00T00:00:00Z", "1969-12-31T23:59:59Z", "2262-04-12T00:00:00Z", "2026-02-30T00:00:60Z"),
    *("a" * 256, "a." * 300 + "a", "a" * 70_000),
)
OTHER_VALUES: Final = (
    *(b"null", b"true", b"false", b"[]", b"{}", b"[null]", b'[""]', b"[1]", b"[[]]", b"[{}]", b'["a","a"]'),
    *(b'{"":null}', b'{"a":1}', b'{"a":"b"}', b'{"a":{}}', b'{"a":[]}'),
)
RUN_UNITS: Final = (b" ", b"\n", b"-", b"0", b"A", b"a.", b"{{", b"{{left(", b"{{a(")
NESTING_DEPTHS: Final = (2, 20, 63, 99, 200, 250, 900, 1500, 20_000)

_DIGITS: Final = re.compile(rb"[0-9]+")
_WORD: Final = re.compile(rb"[\w$-]+")


def mutate(data: bytes, random: Random, others: Sequence[bytes] = ()) -> bytes:
    """Mutate the JSON in `data`, or its bytes. `others` are valid inputs from which parts may be copied."""
    start, end = data.find(b"{"), data.rfind(b"}") + 1
    if data.startswith(b"["):
        start, end = 0, len(data)
    if 0 <= start < end and random.random() < 0.8:
        return data[:start] + mutate_json(data[start:end], random, others) + data[end:]
    return mutate_bytes(data, random, others)


def mutate_bytes(data: bytes, random: Random, others: Sequence[bytes] = ()) -> bytes:
    """Make one to four edits, most often one."""
    for _ in range(random.choice((1, 1, 1, 2, 2, 4))):
        data = _edit_bytes(data, random, random.choice(others) if others else data)[:INPUT_BYTES_MAX]
    return data


def mutate_binary(data: bytes, random: Random, others: Sequence[bytes] = ()) -> bytes:
    """Mostly overwrite bytes in place, which keeps the length fields of a binary format valid."""
    if not data or random.random() < 0.25:
        return mutate_bytes(data, random, others)
    edited = bytearray(data)
    for _ in range(random.choice((1, 1, 2, 4))):
        at = random.randrange(len(edited))
        old = edited[at]
        choices = (0, 0x7F, 0x80, 0xFF, old + 1, old - 1, old ^ 1 << random.randrange(8), random.randrange(32))
        edited[at] = random.choice(choices) & 0xFF
    return bytes(edited)


def _edit_bytes(data: bytes, random: Random, other: bytes) -> bytes:
    start = random.randint(0, len(data))
    end = min(start + random.choice((1, 1, 2, 4, 16, 64)), len(data))
    match random.randrange(13):
        case 0:
            new = random.randbytes(end - start)
        case 1:
            new = b""
        case 2:
            return data[:start]
        case 3:
            new = random.choice(FRAGMENTS)
        case 4 | 5:
            new, end = random.choice(FRAGMENTS), start
        case 6:
            new = data[start:end] * random.choice((2, 2, 3, 40, 1500, 20_000))
        case 7:
            offset = random.randint(0, len(other))
            new = other[offset : offset + random.choice((4, 16, 64, len(other)))]
        case 8 | 9:
            start, end = _choose_span(_DIGITS, data, random) or (start, end)
            new = random.choice(random.choice((NUMBERS, NUMBER_LOOKALIKES)))
        case 10 if random.random() < 0.4:  # A long run makes a regular expression that backtracks take quadratic time.
            unit = random.choice((random.choice(FRAGMENTS), random.choice(RUN_UNITS)))
            new, end = unit * (100_000 // len(unit)), start
        case 11:
            start, end = _choose_span(_WORD, data, random) or (start, end)
            new = random.choice((b"", data[start:end].swapcase(), _encode_text(random.choice(STRINGS))))
        case _:
            start, end = _choose_span(_WORD, data, random) or (start, end)
            new = other[slice(*_choose_span(_WORD, other, random) or (0, 0))]
    return data[:start] + new + data[end:]


def _choose_span(pattern: re.Pattern[bytes], data: bytes, random: Random) -> tuple[int, int] | None:
    spans = [match.span() for match in pattern.finditer(data, 0, 8192)]
    return random.choice(spans) if spans else None


def _encode_text(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


@dataclass(slots=True)
class _Node:
    """A JSON value. Names and scalars are kept as text, so that they need not be valid and names may repeat."""

    text: bytes  # A scalar, or the brackets of a container.
    name: bytes = b'"a"'
    children: list[_Node] | None = None

    def encode(self) -> bytes:
        if self.children is None:
            return self.text
        is_object = self.text == b"{}"
        members = (child.name + b":" + child.encode() if is_object else child.encode() for child in self.children)
        return self.text[:1] + b",".join(members) + self.text[1:]

    def walk(self) -> Iterator[_Node]:
        yield self
        for child in self.children or ():
            yield from child.walk()


def _build(value: object, name: bytes = b'"a"') -> _Node:
    if isinstance(value, dict):
        return _Node(b"{}", name, [_build(item, json.dumps(key).encode()) for key, item in value.items()])
    if isinstance(value, list):
        return _Node(b"[]", name, [_build(item) for item in value])
    return _Node(json.dumps(value).encode(), name)


def _parse(data: bytes) -> _Node | None:
    # Deep documents are refused by their size, since the point of a RecursionError depends on the caller's stack.
    if data.count(b"[") + data.count(b"{") > 150:
        return None
    try:
        return _build(json.loads(data))
    except ValueError:
        return None


def mutate_json(data: bytes, random: Random, others: Sequence[bytes] = ()) -> bytes:
    """Change one to three values or members of a JSON document. Anything else gets `mutate_bytes`."""
    root = _parse(data)
    if root is None:
        return mutate_bytes(data, random, others)
    for _ in range(random.choice((1, 1, 1, 2, 3))):
        donor = _parse(random.choice(others) if others else data) or _Node(b"null")
        _edit_tree(root, random, donor)
    return root.encode()[:INPUT_BYTES_MAX]


def _edit_tree(root: _Node, random: Random, donor: _Node) -> None:
    nodes = list(root.walk())
    node = random.choice(nodes)
    siblings = next(
        (parent.children for parent in nodes if any(node is child for child in parent.children or ())), None
    )
    action = random.randrange(16)
    if action == 0 and siblings:
        siblings[:] = [sibling for sibling in siblings if sibling is not node]
    elif action == 1 and siblings:
        text = node.encode()
        copies = min(random.choice((1, 1, 30, 1000)), INPUT_BYTES_MAX // 4 // (len(text) + len(node.name)))
        siblings.extend(_Node(text, node.name) for _ in range(copies))
    elif action == 2:
        node.name = random.choice((node.name.swapcase(), _odd_string(node.name, random)))
    elif action == 3 and root.children is not None and donor.children:
        root.children.append(random.choice(donor.children))
    elif action == 4:
        copied = random.choice(list(donor.walk()))
        node.text, node.children = copied.text, copied.children
    elif action < 11 and node.text.startswith(b'"'):
        node.text = _odd_string(node.text, random)
    elif action < 11 and node.text[-1:].isdigit():
        node.text = random.choice(NUMBERS)
    elif action < 11 and node.text in (b"true", b"false"):
        node.text = b"false" if node.text == b"true" else b"true"
    else:
        node.text, node.children = odd_json_value(random, around=node.encode()), None


def odd_json_value(random: Random, around: bytes = b"1") -> bytes:
    """Return the text of a value of any type, which may not be valid JSON. Nested values have `around` innermost."""
    match random.randrange(8):
        case 0:
            return random.choice(NUMBERS)
        case 1 | 2:
            return _odd_string(b'"a"', random)
        case 3:
            opening, closing = random.choice(((b"[", b"]"), (b'{"a":', b"}")))
            depth = random.choice((1, *NESTING_DEPTHS))
            return opening * depth + around + closing * depth
        case 4:
            return b"null"
        case _:
            return random.choice(OTHER_VALUES)


def _odd_string(quoted: bytes, random: Random) -> bytes:
    match random.randrange(8):
        case 0:
            return quoted[:-1] + random.choice((*INVALID_UTF8, b"\\ud800", b"\\u0000")) + b'"'
        case 1 | 2 | 3:
            return json.dumps(mutate_bytes(quoted[1:-1], random).decode(errors="replace"), ensure_ascii=False).encode()
        case _:
            return json.dumps(random.choice(STRINGS)).encode()
