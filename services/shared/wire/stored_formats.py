"""The first stored format that has each rule of the control plane (docs/formats.md).

Every store is converted to `STORE_FORMAT_MIN` when it opens, so only loading and replay need the rules up to that format.
`Rule` in `engine/streams/src/formats.rs` is the same table for the rules by which the engine applies entries.
"""

from __future__ import annotations

from typing import Final

AUTHENTICATED_FORMAT: Final = 3
"""Encrypted files are authenticated."""
FIRST_LEADER_FORMAT: Final = 8
"""The assignment of a new replicated stream names its first leader."""
SEATS_FORMAT: Final = 12
"""A move can make a node that is down a voter."""
ORPHANS_FORMAT: Final = 13
"""The meta state lists the removed mirrors and sources whose origin may keep a consumer for them."""
CUTOFFS_FORMAT: Final = 13
"""The meta state has the time from which a deleted stream should have stored nothing."""
TIERS_FORMAT: Final = 13
"""A stream can have a tier, and the meta state has the owner of the objects."""

UPGRADE_PATHS: Final = (
    "Either upgrade the cluster to release 1.2.0 and finalize that first, "
    "or stop all its nodes and start them together on the new release"
)
"""What to do with a cluster that cannot be upgraded one node at a time."""
