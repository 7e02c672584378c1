"""Schema of the `full` and `cache` resolver blocks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NoReturn

from services.shared.config.nested_fields import apply_fields
from services.shared.config.options.operators import ResolverDirectory
from services.shared.config.schema.rules import (
    Entry,
    Table,
    as_map,
    boolean,
    duration,
    integer,
    read_block,
    string,
    table,
)

DEFAULT_CACHE_LIMIT: Final = 1000


def parse_full_resolver(entry: Entry) -> ResolverDirectory:
    return _directory(entry, ResolverDirectory(path=""), _FULL)


def parse_cache_resolver(entry: Entry) -> ResolverDirectory:
    return _directory(
        entry, ResolverDirectory(path="", limit=DEFAULT_CACHE_LIMIT, is_cache=True, may_delete=True), _CACHE
    )


def _directory(entry: Entry, default: ResolverDirectory, rules: Table) -> ResolverDirectory:
    block = {key: value for key, value in as_map(entry.value).items() if key.lower() != "type"}
    directory = apply_fields(default, read_block(block, rules, entry.context))
    if not directory.path:
        raise entry.error("dir has no value and needs to point to a directory")
    if directory.deletes_files and not directory.may_delete:
        raise entry.error("hard_delete has no effect without delete")
    if directory.timeout_ns <= 0:
        raise entry.error("timeout must be greater than zero")
    return directory


def _limit(entry: Entry) -> int:
    """Parse `limit`. Zero and negative values mean unlimited."""
    return max(integer(entry), 0)


def _reject_with(reason: str) -> Callable[[Entry], NoReturn]:
    def reject(entry: Entry) -> NoReturn:
        raise entry.error(reason)

    return reject


_SHARED: Final = (("dir", "path", string), ("limit", "limit", _limit), ("timeout", "timeout_ns", duration))
_FULL: Final = table(
    *_SHARED,
    ("allow_delete", "may_delete", boolean),
    ("hard_delete", "deletes_files", boolean),
    ("interval", "interval_ns", duration),
    ("ttl", "ttl", _reject_with("FULL does not accept ttl")),
)
_CACHE: Final = table(
    *_SHARED,
    ("ttl", "ttl_ns", duration),
    ("interval", "interval", _reject_with("CACHE does not accept sync")),
    ("allow_delete", "allow_delete", _reject_with("CACHE does not accept allow_delete")),
    ("hard_delete", "hard_delete", _reject_with("CACHE does not accept hard_delete")),
)
