"""Schema of the server and account `jetstream` blocks."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from types import MappingProxyType
from typing import Final

from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.config.options.jetstream import BatchLimits, JetStreamLimits, JetStreamOptions
from natsfleet.shared.config.options.node import DomainOptions
from natsfleet.shared.config.schema.rules import (
    Entry,
    as_map,
    boolean,
    derive_table,
    duration,
    format_value,
    go_type,
    read_block,
    read_record,
    store_dir,
    string,
    table,
)
from natsfleet.shared.config.schema.unsupported import ignored, reject_unknown
from natsfleet.shared.wire.quote import quote

_SWITCHES: Final = {"enabled": True, "enable": True, "disabled": False, "disable": False}
_UNITS: Final = {unit: 1024**power for power, unit in enumerate("KMGT", start=1)}
_AUTO_COMPACTED: Final = "the meta group's log is compacted automatically"
_CONCURRENT_IO: Final = range(4, 8193)
_ALWAYS: Final = "always"
_CIPHERS: Final = {"chacha": "chachapoly", "chachapoly": "chachapoly", "aes": "aes"}


def parse_jetstream(entry: Entry) -> Fields:
    """Parse the server's `jetstream` option into top-level fields."""
    switch = _switch(entry)
    if switch is not None:
        return {"jetstream": JetStreamOptions() if switch else None, "jetstream_disabled": not switch}
    fields = read_block(as_map(entry.value), _RULES, entry.context, unknown=partial(reject_unknown, "jetstream"))
    top = {"store_dir": fields.pop("store_dir")} if "store_dir" in fields else {}
    enabled = fields.pop("enabled", True)
    domain = DomainOptions(name=str(fields.get("domain", "")), extension_hint=str(fields.pop("extension_hint", "")))
    return {
        **top,
        "js_domain": domain,
        "jetstream_disabled": not enabled,
        "jetstream": apply_fields(JetStreamOptions(), fields) if enabled else None,
    }


def parse_default_js_domain(entry: Entry) -> Mapping[str, str]:
    """Parse the default domains of accounts that have no JetStream on this server."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error default_js_domain config: unsupported type {go_type(entry.value.data)}")
    domains = {}
    for account, value in entry.value.data.items():
        if not isinstance(value.data, str):
            raise entry.error(f"interface conversion: interface {{}} is {go_type(value.data)}, not string")
        domains[account] = value.data
    return MappingProxyType(domains)


def parse_account_jetstream(entry: Entry) -> AccountJetStream | None:
    """Parse an account's JetStream limits. Return None if JetStream is disabled for it."""
    switch = _switch(entry)
    if switch is not None:
        return AccountJetStream() if switch else None
    fields = read_block(as_map(entry.value), _ACCOUNT_RULES, entry.context)
    return apply_fields(AccountJetStream(), fields)


def _switch(entry: Entry) -> bool | None:
    """Parse an enabled/disabled value. Return None if the value is a block."""
    match entry.value.data:
        case bool():
            return entry.value.data
        case str():
            switch = _SWITCHES.get(entry.value.data.lower())
            if switch is None:
                value = entry.value.data.lower()
                raise entry.error(f"Expected 'enabled' or 'disabled' for string value, got '{value}'")
            return switch
        case dict():
            return None
        case other:
            raise entry.error(f"Expected map, bool or string to define JetStream, got {go_type(other)}")


def parse_memory_size(entry: Entry) -> int:
    return parse_size(entry, "max_mem_store")


def parse_file_size(entry: Entry) -> int:
    return parse_size(entry, "max_file_store")


def parse_catchup_size(entry: Entry) -> int:
    size = parse_size(entry, "max_outstanding_catchup")
    if size < 0:
        raise entry.error("jetstream max catchup cannot be negative")
    return min(size, (1 << 63) - 1)


def parse_buffered_size(entry: Entry) -> int:
    return max(0, parse_size(entry, "max_buffered_size"))


def parse_buffered_messages(entry: Entry) -> int:
    return max(0, parse_whole_size(entry))


def parse_size(entry: Entry, name: str) -> int:
    """Parse a byte size: an integer, or a string with a binary K, M, G or T suffix."""
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return data
    if not isinstance(data, str):
        raise entry.error(f"{name} must be int64 or string")
    if not data:
        return 0
    number, unit = data[:-1], data[-1]
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", number):
        raise entry.error(f"{name} strconv.ParseInt: parsing {quote(number)}: invalid syntax")
    if unit not in _UNITS:
        raise entry.error(f"{name} sizes defined as strings must end in K, M, G, T")
    return int(number) * int(_UNITS[unit])


def parse_whole_size(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return data
    raise entry.error(f"Expected a parseable size for {quote(entry.key)}, got {format_value(data)}")


def parse_request_queue_limit(entry: Entry) -> int:
    return max(0, parse_whole_size(entry)) or JetStreamOptions().request_queue_limit


def parse_info_queue_limit(entry: Entry) -> int:
    return max(0, parse_whole_size(entry))


def _meta_compact(entry: Entry) -> int:
    data = entry.value.data
    size = parse_size(entry, "meta_compact_size") if entry.key.lower() == "meta_compact_size" else data
    if type(size) is not int or size < 0:
        raise entry.error(f"Expected an absolute size for {quote(entry.key)}, got {format_value(data)}")
    return size


def _concurrent_io(entry: Entry) -> int:
    data = entry.value.data
    if type(data) is not int or data not in _CONCURRENT_IO:
        bounds = f"between {_CONCURRENT_IO[0]} and {_CONCURRENT_IO[-1]}"
        raise entry.error(f"Expected an absolute size for {quote(entry.key)} {bounds}, got {format_value(data)}")
    return data


def _is_owner_traffic(entry: Entry) -> bool:
    data = entry.value.data
    if data not in ("", "system", "owner"):
        choices = "'system' or 'owner'" if isinstance(data, str) else "either 'system' or 'owner'"
        raise entry.error(f"Expected {choices} string value for {quote(entry.key)}, got {format_value(data)}")
    return data == "owner"


def parse_sync_interval(entry: Entry) -> int:
    if isinstance(entry.value.data, str) and entry.value.data.lower() == _ALWAYS:
        return 0
    return duration(entry)


def parse_cipher(entry: Entry) -> str:
    name = string(entry)
    if name.lower() not in _CIPHERS:
        raise entry.error(f"Unknown cipher type: {quote(name)}")
    return _CIPHERS[name.lower()]


def parse_unique_tag(entry: Entry) -> str:
    return string(entry).strip().lower()


def parse_batch_limits(entry: Entry) -> BatchLimits:
    return read_record(entry, BatchLimits(), _BATCH_RULES, expected="Expected a map to define batch limits")


def parse_limits(entry: Entry) -> JetStreamLimits:
    return read_record(entry, JetStreamLimits(), _LIMIT_RULES, expected="Expected a map to define JetStreamLimits")


_RULES: Final = derive_table(JetStreamOptions) | table(
    ("enabled enable", "enabled", boolean),
    ("store_dir store storedir", "store_dir", store_dir),
    ("extension_hint", "extension_hint", lambda entry: string(entry).lower()),
    ("meta_compact meta_compact_size", "*", ignored(_meta_compact, _AUTO_COMPACTED)),
    ("meta_compact_sync", "*", ignored(boolean, _AUTO_COMPACTED)),
    ("max_concurrent_io", "*", ignored(_concurrent_io, "stream I/O runs on one thread")),
)
_LIMIT_RULES: Final = derive_table(JetStreamLimits)
_BATCH_RULES: Final = derive_table(BatchLimits)
_ACCOUNT_RULES: Final = derive_table(AccountJetStream) | table(
    ("cluster_traffic", "*", ignored(_is_owner_traffic, "all Raft groups share the system account's route"))
)
