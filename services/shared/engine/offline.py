"""The store of a stopped node, read without changing it (`engine/drive/src/streams/offline.rs`)."""

from services.shared.engine._native import OfflineStore

__all__ = ["OfflineStore"]
