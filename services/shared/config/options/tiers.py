"""The options of `fleet { tiers }`."""

from typing import Annotated, Final

from msgspec import Struct

from natsfleet.shared.config.options.fields import Derived, Option

CACHE_BYTES_DEFAULT: Final = 1 << 30


class TierOptions(Struct, frozen=True, kw_only=True):
    """A place for the older messages of streams. The last four fields are for S3, and override its variables."""

    name: Annotated[str, Derived()] = ""
    url: Annotated[str, Option("url", "tiers.parse_url")] = ""
    """`s3://BUCKET/PREFIX`, or the absolute path of a directory."""
    cache_bytes: Annotated[int, Option("cache", "tiers.parse_cache_size")] = CACHE_BYTES_DEFAULT
    endpoint: Annotated[str, Option("endpoint", "tiers.parse_endpoint")] = ""
    region: Annotated[str, Option("region", "string")] = ""
    profile: Annotated[str, Option("profile", "string")] = ""
    instance_role: Annotated[bool, Option("instance_role", "boolean")] = False
