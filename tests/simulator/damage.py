"""Damages a file of a store, and finds the reports of damage that the script does not explain."""

from __future__ import annotations

import os
import random
import re
import shutil
from pathlib import Path

from tests.simulator.log import Log
from tests.simulator.nodes import Node

_DAMAGED = "has a damaged file"
_REPAIRABLE = re.compile(r"JetStream (found a fault|repaired) .*")
_FATAL = re.compile(r"JetStream (replicas of|stopped its replica|.* that no replica can read).*")


def damage_file(node: Node, rng: random.Random, log: Log) -> None:
    """Flip a bit in a file, truncate it, or delete it or its stream's directory. Half of the files are blocks."""
    log.write(node.name, f"{_DAMAGED}: {_harm(node.directory, rng)}")


def _harm(directory: Path, rng: random.Random) -> str:
    files = sorted(path for path in directory.rglob("*") if path.is_file() and path.name != "reserve")
    blocks = [path for path in files if path.suffix in (".blk", ".s2")]
    path = rng.choice(blocks if blocks and rng.random() < 0.5 else files)
    content = bytearray(path.read_bytes())
    # The end of a segment of the WAL is only zeros.
    offset, harm = rng.randrange(len(content.rstrip(b"\0")) or 1), rng.randrange(5)
    if harm == 4 and path.parent.parent.name == "streams":
        shutil.rmtree(path.parent)
        return f"{path.parent} is deleted"
    if harm == 0 or not content:
        path.unlink()
        return f"{path} is deleted"
    if harm == 1:
        os.truncate(path, offset)
        return f"{path} is truncated at {offset}"
    content[offset] ^= 1 << rng.randrange(8)
    path.write_bytes(content)
    return f"{path} has a flipped bit at {offset}"


def list_unexplained_damage(log: str) -> list[str]:
    """Only one node ever has a damaged file, so the others can repair it."""
    report = _FATAL.search(log) or _REPAIRABLE.search(log.partition(_DAMAGED)[0])
    return [f"a node has reported damage that no fault explains\n{report[0]}"] if report else []
