"""Groups the parsers into the four fuzz targets."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, chdir, contextmanager
from tempfile import TemporaryDirectory
from typing import Any, Final

from tests.fuzz.parsers import backups, certificates, clients, config, jetstream, jwts, peers, system
from tests.fuzz.runner import Parser

BuildParsers = Callable[[ExitStack], Iterable[Parser[Any]]]
"""Builds parsers. They may keep files in the current directory, and close what they open through the stack."""

TARGETS: Final[Mapping[str, tuple[BuildParsers, ...]]] = {
    "config": (config.build_parsers,),
    "identity": (jwts.build_parsers, certificates.build_parsers),
    "handshakes": (clients.build_parsers, peers.build_parsers),
    "messages": (jetstream.build_parsers, backups.build_parsers, system.build_parsers),
}


@contextmanager
def open_target(*names: str) -> Iterator[list[Parser[Any]]]:
    """Yield the parsers of these targets, with a temporary directory as the current one."""
    with TemporaryDirectory(prefix="natsfleet-fuzz-") as directory, chdir(directory), ExitStack() as stack:
        # `cryptography` warns about the unusual certificates that it still accepts.
        stack.enter_context(warnings.catch_warnings(action="ignore", category=UserWarning))
        yield [parser for name in names for build in TARGETS[name] for parser in build(stack)]
