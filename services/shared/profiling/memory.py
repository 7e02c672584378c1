"""Builds a resident memory profile from /proc/PID/smaps."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from services.shared.profiling.pprof import Sample

_HEAD: Final = re.compile(r"[0-9a-f]+-[0-9a-f]+ (\S+) \S+ \S+ \d+ *(.*)")
_RESIDENT: Final = re.compile(r"Rss: +(\d+) kB")
KIB: Final = 1024


def memory_samples(smaps: Iterable[str]) -> list[Sample]:
    """Return one sample per memory category, with its mapping count and resident bytes."""
    sums: dict[tuple[str, str], list[int]] = {}
    category = ("", "")
    for line in smaps:
        if head := _HEAD.match(line):
            category = _classify(permissions=head[1], name=head[2])
        elif resident := _RESIDENT.match(line):
            total = sums.setdefault(category, [0, 0])
            total[0] += 1
            total[1] += int(resident[1]) * KIB
    return [
        Sample(stack=(((name, "", 0),), ((group, "", 0),)), values=(count, size))
        for (group, name), (count, size) in sums.items()
        if size
    ]


def _classify(*, permissions: str, name: str) -> tuple[str, str]:
    if name == "[heap]":
        return "data", "heap: small malloc allocations"
    if name.startswith("[stack"):
        return "data", "main thread stack"
    if not name or name.startswith("["):
        return "data", "anonymous: Python objects, engine buffers, thread stacks"
    return ("code" if "w" not in permissions else "static data"), name.rpartition("/")[2]
