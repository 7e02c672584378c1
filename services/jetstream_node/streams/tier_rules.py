"""Which streams can have a tier."""

from __future__ import annotations

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import invalid_stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.config.options.accounts import ALL_TIERS, AccountJetStream
from natsfleet.shared.engine.native import parse_keep_local
from natsfleet.shared.wire.jetstream_values import KEEP_LOCAL_KEY, TIER_KEY, TIER_NAME, TIER_NAME_RULE
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.stored_formats import TIERS_FORMAT


def check_tier_settings(config: StreamConfig) -> None:
    """Raise ApiError if the keys are malformed, or if the stream's other settings rule out a tier."""
    keep_local = config.metadata.get(KEEP_LOCAL_KEY)
    if keep_local is not None and parse_keep_local(keep_local) is None:
        raise invalid_stream(
            f'metadata "{KEEP_LOCAL_KEY}" must be a duration such as "36h" or "7d", a size such as "10GB", or "0"'
        )
    if not config.storage_tier:
        return
    if not TIER_NAME.fullmatch(config.storage_tier):
        raise invalid_stream(f'metadata "{TIER_KEY}" must be the name of a tier, which {TIER_NAME_RULE}')
    if config.storage != "file":
        raise invalid_stream("a memory stream cannot have a tier")
    if config.allow_msg_counter:
        raise invalid_stream("a counter stream cannot have a tier, because each publish reads an earlier message")
    if config.name.startswith("$MQTT_"):
        raise invalid_stream("the server's MQTT streams cannot have a tier")


def check_tier_access(tier: str, settings: NodeSettings, limits: AccountJetStream | None) -> None:
    """Raise ApiError unless a stream can begin to use a tier. Without `limits`, those of the account do not apply."""
    # This comes first, so that an account cannot find out the names of the other tiers.
    if limits is not None and not has_tier(limits, tier):
        raise invalid_stream(f"the account has not been given the tier {quote(tier)}")
    if tier not in settings.storage_tiers:
        raise invalid_stream(f"there is no tier {quote(tier)} in `fleet {{ tiers }}` of {settings.name}")
    if settings.find_store_format() < TIERS_FORMAT:
        raise invalid_stream("a stream can have a tier once the upgrade is finalized with `natsfleet admin finalize`")


def has_tier(limits: AccountJetStream, tier: str) -> bool:
    return tier in limits.storage_tiers or ALL_TIERS in limits.storage_tiers


def find_tiered_limit(limits: AccountJetStream) -> int | None:
    """Return how many bytes an account may have in all tiers, or None for any number.

    By default that is its limit on file storage, so a tier never makes a limited account unlimited.
    """
    if limits.max_tiered_bytes is not None:
        sizes = [limits.max_tiered_bytes]
    elif limits.tiers:
        sizes = [each.limits.max_file_bytes for each in limits.tiers]
    else:
        sizes = [limits.max_file_bytes]
    return None if min(sizes) < 0 else sum(sizes)
