"""Our parser and the `nats` CLI read the same texts. Where both accept one, they agree on its value."""

from __future__ import annotations

import json
import os
import random
import subprocess
from collections.abc import Callable
from typing import NamedTuple

import pytest

from natsfleet.shared.wire.typed_values import InvalidValueError, parse_duration, parse_list, parse_size
from tests.kit.tools import find_tool

SEED = int(os.environ.get("SAMPLE_SEED", "1"))
TEXTS = 40
"""This many of each kind that our parser accepts go to the CLI, beside the `samples`."""
NUMBERS = (
    "0",
    "1",
    "6",
    "30",
    "90",
    "007",
    "1000",
    "1.5",
    "0.25",
    ".5",
    "5.",
    "0.1",
    "0.7",
    "2.125",
    "1,5",
    "-1",
    "+2",
)
TIME_UNITS = (*"yYMwWdDhHmsS", "ms", "us", "µs", "ns", "min", "mo", "month", "days", "")
SIZE_UNITS = (*"bBkKmMgGtT", "kb", "KB", "KiB", "Ki", "Mb", "MB", "mib", "GB", "GiB", "TB", "PB", "bytes", "")
SUBJECTS = ("a.new", "a.paid", "b.*", "c.>", "größe", "x;y", "d|e")
SEPARATORS = (",", ",", " ", ", ", " , ", ",,", "\t", "\n", "\u00a0", "\u2003", "\x0b", "\x1f")


def draw_quantity(rng: random.Random, units: tuple[str, ...]) -> str:
    text = ""
    for _ in range(rng.choice((1, 2, 2, 3))):
        text += rng.choice(NUMBERS) + rng.choice(("", "", "", " ")) + rng.choice(units) + rng.choice(("", "", " "))
    return text


def draw_list(rng: random.Random) -> str:
    text = ""
    for subject in rng.sample(SUBJECTS, rng.randint(1, 4)):
        text += subject + rng.choice(SEPARATORS)
    return text[: rng.choice((-1, None))]


class Kind(NamedTuple):
    """The CLI writes the value of `flag` to `field`. It must accept the `samples`, and so must we."""

    flag: str
    field: str
    parse: Callable[[str], object]
    draw: Callable[[random.Random], str]
    samples: tuple[str, ...]


KINDS = {
    "duration": Kind(
        "--max-age",
        "max_age",
        parse_duration,
        lambda rng: draw_quantity(rng, TIME_UNITS),
        ("6M", "6m", "1y", "2w", "1.5d", "1h30m", "1d 12h"),
    ),
    "size": Kind(
        "--max-bytes", "max_bytes", parse_size, lambda rng: draw_quantity(rng, SIZE_UNITS), ("3k", "1G", "1GB", "512")
    ),
    "list": Kind("--subjects", "subjects", parse_list, draw_list, ("a.new,a.paid", "a.new a.paid", "a.new, a.paid")),
}


def ask_cli(url: str, kind: Kind, text: str) -> object:
    """Return the value that the CLI would send, or None if it refuses the text."""
    subjects = [] if kind.field == "subjects" else ["--subjects=s"]
    command = [find_tool("nats"), "--no-context", f"--server={url}", "stream", "add", "S", "--defaults", *subjects]
    done = subprocess.run([*command, "--validate", f"{kind.flag}={text}"], capture_output=True, text=True, timeout=60)
    if not done.stdout.startswith("{"):
        return None
    config, _ = json.JSONDecoder().raw_decode(done.stdout)
    value = config[kind.field]
    return 0 if value == -1 else value  # Both mean no limit.


@pytest.mark.parametrize("name", KINDS)
def test_we_agree_with_the_cli_or_refuse(shared_server, name):
    kind = KINDS[name]
    url = f"127.0.0.1:{shared_server().client_port}"
    for text in kind.samples:
        assert kind.parse(text) == ask_cli(url, kind, text), text
    rng = random.Random(SEED)
    accepted = {}
    while len(accepted) < TEXTS:
        text = kind.draw(rng)
        try:
            accepted[text] = kind.parse(text)
        except InvalidValueError:
            continue
    compared = 0
    for text, ours in accepted.items():
        theirs = ask_cli(url, kind, text)
        assert theirs in (ours, None), text
        compared += theirs is not None
    assert compared >= TEXTS // 5
