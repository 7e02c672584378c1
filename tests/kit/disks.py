"""A pytest plugin that keeps the tests with the marker `disk` on a disk while the others use a tmpfs.

`.ci/stages` sets `TMPDIR` to the tmpfs, and `DISK_TMPDIR` to the usual directory.
"""

import os
import tempfile
from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def temporary_files_on_disk(request, monkeypatch):
    """Return whether this test's temporary files have moved back to the disk."""
    if not (directory := os.environ.get("DISK_TMPDIR")) or not request.node.get_closest_marker("disk"):
        return False
    monkeypatch.setenv("TMPDIR", directory)
    monkeypatch.setattr(tempfile, "tempdir", directory)
    return True


@pytest.fixture
def tmp_path(tmp_path, temporary_files_on_disk):
    if not temporary_files_on_disk:
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(prefix=f"{tmp_path.name}-") as directory:
        yield Path(directory)
