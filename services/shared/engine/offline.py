"""Read-only access to the store of a stopped node."""

from services.shared.engine._native import OfflineStore

__all__ = ["OfflineStore"]
