"""Subscription tags of the control plane, beside those of API requests, which the engine defines.

Deliveries with tags below `REQUEST_TAG` belong to the monitoring endpoints.
"""

from __future__ import annotations

from typing import Final

RESPONSE_TAG: Final = 2 << 32
"""Responses to this node's requests."""
BACKUP_TAG: Final = 3 << 32
"""Backup chunks and their acks."""
ANNOUNCEMENT_TAG: Final = 4 << 32
"""Peer announcements."""
RPC_TAG: Final = 5 << 32
"""RPC requests from peers."""
USAGE_TAG: Final = 6 << 32
"""Stream sizes from peers."""
LOAD_ACCOUNT_TAG: Final = 7 << 32
"""Requests to load an account."""
CLAIM_TAG: Final = 8 << 32
"""Interest that only informs routers. A claim adds its group."""
SWAP_TAG: Final = CLAIM_TAG | 1 << 31
"""A claim for a replacement, which adds its group. It may have the same subject as one of that group's own claims."""
STREAM_SUBJECT_TAG: Final = CLAIM_TAG | 1 << 30
"""A subject that a stream of this node stores, which adds its group."""
