"""Schema of `fleet { tiers }`, and of the tiers that an account is given."""

from __future__ import annotations

import os
import re
from typing import Final

from natsfleet.shared.config.options.accounts import ALL_TIERS
from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.config.schema.jetstream import parse_size
from natsfleet.shared.config.schema.rules import (
    Entry,
    derive_table,
    duration,
    expect_map,
    read_record,
    string,
    string_or_list,
)
from natsfleet.shared.wire.jetstream_values import TIER_NAME, TIER_NAME_RULE
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.s3_locations import S3_SCHEME, parse_s3_location

CACHE_BYTES_MIN: Final = 1 << 20
OBJECT_BYTES_MIN: Final = 1 << 10
OBJECT_BYTES_MAX: Final = 64 << 20
"""An upload holds its object in memory."""
_FILE_SCHEME: Final = "file://"
STAMP_INTERVAL_NS_MIN: Final = 10**9
STAMP_INTERVAL_NS_MAX: Final = 3600 * 10**9
_ENDPOINT: Final = re.compile(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", re.ASCII)


def parse_tiers(entry: Entry) -> tuple[TierOptions, ...]:
    tiers = list[TierOptions]()
    diagnostics = entry.context.diagnostics
    for name, value in expect_map(entry.value, "Expected tiers to be a map").items():
        each = Entry(name, value, entry.context)
        with diagnostics.collecting():
            _check_name(name, each)
            errors = diagnostics.error_count
            tier = read_record(each, TierOptions(name=name), _RULES, expected="Expected a tier to be a map")
            if diagnostics.error_count > errors:
                continue  # An invalid url would also be reported as missing.
            _check_tier(tier, each)
            tiers.append(tier)
    return tuple(sorted(tiers, key=lambda tier: tier.name))


def _check_name(name: str, entry: Entry) -> None:
    if not TIER_NAME.fullmatch(name):
        raise entry.error(f"the name of a tier {TIER_NAME_RULE}, got {quote(name)}")


def _check_tier(tier: TierOptions, entry: Entry) -> None:
    if not tier.url:
        raise entry.error(f"the tier {quote(tier.name)} needs a url")
    if not tier.url.startswith(S3_SCHEME) and (tier.endpoint or tier.region or tier.profile or tier.instance_role):
        raise entry.error(
            f"the tier {quote(tier.name)} is a directory, so it takes no endpoint, region, profile or instance_role"
        )


def parse_url(entry: Entry) -> str:
    text = string(entry)
    if text.startswith(S3_SCHEME):
        try:
            return str(parse_s3_location(text))
        except ValueError as error:
            raise entry.error(str(error)) from None
    path = text.removeprefix(_FILE_SCHEME)
    if not os.path.isabs(path) or "\0" in path:
        raise entry.error("the url of a tier must be s3://BUCKET/PREFIX or the absolute path of a directory")
    return os.path.normpath(path)


def parse_cache_size(entry: Entry) -> int:
    size = parse_size(entry, "cache")
    if size < CACHE_BYTES_MIN:
        raise entry.error(f"the cache of a tier must be a size of at least 1MB, got {size}")
    return size


def parse_object_size(entry: Entry) -> int:
    size = parse_size(entry, "tier_object_bytes")
    if not OBJECT_BYTES_MIN <= size <= OBJECT_BYTES_MAX:
        raise entry.error(f"tier_object_bytes must be a size from 1KB to 64MB, got {size}")
    return size


def parse_delay(entry: Entry) -> int:
    delay_ns = duration(entry)
    if delay_ns < 0:
        raise entry.error(f'{entry.key} must be a duration such as "10m", or "0s"')
    return delay_ns


def parse_stamp_interval(entry: Entry) -> int:
    interval_ns = duration(entry)
    if not STAMP_INTERVAL_NS_MIN <= interval_ns <= STAMP_INTERVAL_NS_MAX:
        raise entry.error('tier_stamp_interval must be a duration from "1s" to "1h"')
    return interval_ns


def parse_endpoint(entry: Entry) -> str:
    url = string(entry)
    if not _ENDPOINT.fullmatch(url):
        raise entry.error("the endpoint of a tier must be http://HOST[:PORT] or https://HOST[:PORT]")
    return url


def parse_account_tiers(entry: Entry) -> tuple[str, ...]:
    names = string_or_list(entry, what="tiers")
    for name in names:
        if name != ALL_TIERS:
            _check_name(name, entry)
    return tuple(sorted(set(names)))


_RULES: Final = derive_table(TierOptions)
