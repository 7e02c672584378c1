r"""The text format for protocol transcripts: one step per line, with placeholders for values that vary between runs.

    # a comment that explains the transcript's purpose
    :: max_payload: 100                one line of server configuration
    A >> PUB a 2\r\nhi\r\n             connection A (opened on first use) sends these bytes
    A << MSG a 1 2\r\nhi\r\n           the next item (control line, or message with payload) on A
    A << <close>                       the server must close A

The escapes are `\r`, `\n`, `\t`, `\\` and `\xNN`; write a literal `<` in an expectation as `\x3c`. A placeholder
`<name>` matches one or more non-whitespace bytes and must match the same bytes throughout a transcript. `<info>`
matches any INFO object. Everything else must match exactly.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

TRANSCRIPT_DIR = Path(__file__).resolve().parents[2] / "spec" / "wire"
CLOSE = "<close>"
STEP = re.compile(r"(?P<connection>\w+) (?P<direction>>>|<<) (?P<text>.*)")
ESCAPE = re.compile(r"\\(r|n|t|\\|x[0-9a-fA-F]{2})")
PLACEHOLDER = re.compile(r"<(\w+)>")
SIMPLE_ESCAPES = {"r": "\r", "n": "\n", "t": "\t", "\\": "\\"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """One send or expectation. `text` is verbatim, including escapes and placeholders."""

    connection: str
    sends: bool
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Transcript:
    """A parsed transcript file. `lines` holds a `Step` for each step, and the raw text of every other line."""

    name: str
    config: str
    lines: tuple[Step | str, ...]

    @property
    def steps(self) -> tuple[Step, ...]:
        """The steps in order, without the other lines."""
        return tuple(line for line in self.lines if isinstance(line, Step))


def transcript_paths() -> list[Path]:
    """Return the paths of all transcripts."""
    return sorted(TRANSCRIPT_DIR.glob("*.txt"))


def parse_transcript(text: str, *, name: str) -> Transcript:
    """Parse a transcript. Raises ValueError for a line that is not a comment, configuration, a step or blank."""
    lines: list[Step | str] = []
    config: list[str] = []
    for number, line in enumerate(text.splitlines(), start=1):
        match = STEP.fullmatch(line)
        if line.startswith("::"):
            config.append(line[3:])
        if match is None or line.startswith("#"):
            if line and not line.startswith(("#", "::")):
                raise ValueError(f"{name}:{number}: expected a comment, '::', or 'NAME >> ...', found {line!r}")
            lines.append(line)
        else:
            sends = match["direction"] == ">>"
            lines.append(Step(connection=match["connection"], sends=sends, text=match["text"]))
    return Transcript(name=name, config="\n".join(config) + "\n", lines=tuple(lines))


def format_transcript(lines: list[Step | str]) -> str:
    """Serialize transcript lines; the inverse of `parse_transcript`."""
    formatted = [
        line if isinstance(line, str) else f"{line.connection} {'>>' if line.sends else '<<'} {line.text}"
        for line in lines
    ]
    return "\n".join(formatted) + "\n"


def decode_bytes(text: str) -> bytes:
    """Decode an escaped string into bytes."""
    parts: list[bytes] = []
    position = 0
    for match in ESCAPE.finditer(text):
        parts.append(text[position : match.start()].encode())
        escape = match[1]
        parts.append(bytes([int(escape[1:], 16)]) if escape[0] == "x" else SIMPLE_ESCAPES[escape].encode())
        position = match.end()
    parts.append(text[position:].encode())
    return b"".join(parts)


def encode_bytes(data: bytes) -> str:
    """Encode bytes as an escaped string that contains no placeholders."""
    names = {ord(plain): f"\\{name}" for name, plain in SIMPLE_ESCAPES.items()} | {ord("<"): "\\x3c"}
    return "".join(names.get(byte) or (chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}") for byte in data)


def match_item(text: str, item: bytes, bindings: dict[str, bytes]) -> bool:
    """Return whether `item` matches the expectation `text`. On a match, add new placeholders to `bindings`."""
    pattern, position = b"", 0
    new_names: list[str] = []
    for match in PLACEHOLDER.finditer(text):
        pattern += re.escape(decode_bytes(text[position : match.start()]))
        position = match.end()
        name = match[1]
        if name == "info":
            pattern += rb"\{.*\} ?"
        elif name in bindings:
            pattern += re.escape(bindings[name])
        elif name in new_names:
            pattern += f"(?P={name})".encode()
        else:
            new_names.append(name)
            pattern += f"(?P<{name}>\\S+)".encode()
    pattern += re.escape(decode_bytes(text[position:]))
    result = re.fullmatch(pattern, item, re.DOTALL)
    if result is None:
        return False
    bindings.update({name: result[name] for name in new_names})
    return True
