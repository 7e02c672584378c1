"""The `feature_flags` block."""

from __future__ import annotations

from msgspec import Struct


class FeatureFlags(Struct, frozen=True, kw_only=True):
    """Flags that add the domain and account to subjects, so that permissions can tell them apart.

    `js_ack_fc_v2` covers ack and flow control subjects, and `js_api_reply_v2` the inboxes of mirrors and sources.
    """

    js_ack_fc_v2: bool = False
    js_api_reply_v2: bool = False
