"""The first stored format that has each feature of the control plane (docs/formats.md).

A cluster uses a feature only once it has been finalized at that format, because no older release can join it then.
`Rule` in `engine/streams/src/formats.rs` is the same table for the rules by which the engine applies entries.
"""

from __future__ import annotations

from typing import Final

GUEST_FORMAT: Final = 2
"""The meta state records the cluster of each node."""
SOURCING_FORMAT: Final = 2
"""A mirror or source may read from an existing consumer, and its own consumer is stored on disk."""
SCHEDULES_FORMAT: Final = 2
"""A stream may allow message schedules."""
DEAD_LETTERS_FORMAT: Final = 2
"""A consumer may send dead letters."""
AUTHENTICATED_FORMAT: Final = 3
"""Encrypted files are authenticated."""
KEY_ORDER_FORMAT: Final = 5
"""A consumer may be ordered by key."""
ABANDON_FORMAT: Final = 6
"""An update can give up the replicas of a stream that has no quorum."""
CLAIMS_FORMAT: Final = 7
"""Requests wait for a stream's next leader."""
PARTS_FORMAT: Final = 7
"""A consumer's position can be restored in parts."""
FIRST_LEADER_FORMAT: Final = 8
"""The assignment of a new replicated stream names its first leader."""
SYNC_INTERVAL_FORMAT: Final = 8
"""A stream may have its own sync interval."""
REPLACEMENT_FORMAT: Final = 9
"""A stream can be staged beside the one that it replaces."""
BACKUP_TIMES_FORMAT: Final = 9
"""The meta state has the times of backups."""
PURGES_FORMAT: Final = 11
"""The meta state has the purges of accounts that are in progress."""
SEATS_FORMAT: Final = 12
"""A move can make a node that is down a voter."""
CLOCKS_FORMAT: Final = 12
"""A node whose release reads this format sends its clock to the others, even before the cluster is finalized."""
SWAP_FORMAT: Final = 12
"""Publishes wait while a replacement is swapped in."""
CONSUMER_RECORDS_FORMAT: Final = 12
"""The meta state has the names of consumers, and the deletions of those whose stream is offline."""

UPGRADE_PATHS: Final = (
    "Either upgrade the cluster to release 1.2.0 and finalize that first, "
    "or stop all its nodes and start them together on the new release"
)
"""What to do with a cluster that cannot be upgraded one node at a time."""
