"""What a reload can change in `fleet { tiers }`."""

from __future__ import annotations

from collections.abc import Iterable

from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.config.reload.changes import RefusedChangeError, format_refusal


def check_tiers_reload(old: Iterable[TierOptions], new: Iterable[TierOptions]) -> None:
    """Raise RefusedChangeError if a tier is removed or gets another url, because streams may have messages in it."""
    urls = {tier.name: tier.url for tier in new}
    for tier in old:
        url = urls.get(tier.name, "none")
        if url != tier.url:
            raise RefusedChangeError(format_refusal(f"fleet tiers {tier.name} url", tier.url, url))
