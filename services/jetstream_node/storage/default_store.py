"""Chooses the store of a server without a `store_dir`, if both its `data_dir` and the temporary directory have one.

Release 1.2.0 used the temporary directory, and one start with another `TMPDIR` adds a store in the `data_dir`.
"""

from __future__ import annotations

import glob
import os

from natsfleet.jetstream_node.storage.directory import (
    DIRECTORY,
    STREAMS,
    TEMPORARY_LOCK_TIMEOUT_S,
    list_temporary_stores,
)
from natsfleet.jetstream_node.storage.kept_files import read_copy
from natsfleet.jetstream_node.storage.node_file import FILES as NODE_FILES
from natsfleet.jetstream_node.storage.node_file import WAL, parse_node_file
from natsfleet.shared.files.directory_lock import LOCK_FILE, DirectoryLockedError, lock_directory


def choose_default_store(data_dir: str, *, temp_dir: str, name: str, is_clustered: bool) -> str:
    """Return `data_dir`, or an empty string for the temporary store.

    Raise ValueError if either choice could abandon streams.
    """
    default = os.path.join(data_dir, DIRECTORY)
    hidden = [
        other
        for other in list_temporary_stores(temp_dir)
        if os.path.realpath(other) != os.path.realpath(default)
        and _may_have_streams(other)
        and _may_belong_to(other, name=name)
    ]
    if not hidden:
        return data_dir
    # A node that has run in a cluster may have voted, which its earlier store does not know.
    has_run_in_cluster = is_clustered and os.path.exists(os.path.join(default, WAL))
    if not has_run_in_cluster and not _may_have_streams(default):
        return ""
    raise ValueError(
        f"both {default} and {hidden[0]} may be this server's store, and using one would abandon the other. "
        "Move the one that is not needed away, or set store_dir to the parent of the right one. "
        "`natsfleet store export` saves the streams of a store"
    )


def _may_have_streams(store: str) -> bool:
    """Return False only for a store that has never had a stream."""
    if glob.glob(f"{STREAMS}/*", root_dir=store):
        return True
    # A new stream is only in the WAL.
    texts = [copy.text for file in NODE_FILES if (copy := read_copy(store, file)).text is not None]
    if not texts:
        return os.path.exists(os.path.join(store, WAL))
    return any(parse_node_file(text).has_data for text in texts)


def _may_belong_to(store: str, *, name: str) -> bool:
    """Return False for a store that another server is using, or that a server with another name has used last."""
    with open(os.path.join(store, LOCK_FILE), errors="replace") as lock_file:
        holder = lock_file.read()
    if name and holder and holder != name:
        return False
    try:
        os.close(lock_directory(store, holder=holder, timeout_s=TEMPORARY_LOCK_TIMEOUT_S))
    except DirectoryLockedError:
        return False
    return True
