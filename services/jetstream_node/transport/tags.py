"""Subscription tags of the control plane. Deliveries with lower tags belong to the monitoring endpoints."""

from __future__ import annotations

from typing import Final

REQUEST_TAG: Final = 1 << 32
"""API requests and handoff notices."""
PARKED_TAG: Final = REQUEST_TAG + 1
"""API requests that the engine kept while another node was responsible."""
REJECTED_TAG: Final = REQUEST_TAG + 2
"""The number of an account's API requests that the engine has rejected, in decimal."""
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
