"""Exclusive directory locks."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from natsfleet.shared.files.directory_lock import DirectoryLockedError, lock_directory


def test_lock_is_held_until_closed(tmp_path: Path) -> None:
    path = str(tmp_path / "new")
    fd = lock_directory(path, holder="one", timeout_s=0)
    with pytest.raises(DirectoryLockedError, match="in use by another server, one"):
        lock_directory(path, holder="", timeout_s=0)
    os.close(fd)
    os.close(lock_directory(path, holder="two", timeout_s=0))


def test_different_holder_fails_immediately(tmp_path: Path) -> None:
    fd = lock_directory(str(tmp_path), holder="one", timeout_s=0)
    with pytest.raises(DirectoryLockedError) as held:
        lock_directory(str(tmp_path), holder="two", timeout_s=3600)
    assert held.value.holder == "one"
    os.close(fd)
