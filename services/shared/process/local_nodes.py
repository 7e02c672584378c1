"""Finds the nodes that run on this host or in this container, by their run directories."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from services.shared.process.maintenance import KEY_SUFFIX, MaintenanceKey, is_listening
from services.shared.process.readiness import LINK, LINKED_PREFIX, SHARED_MEMORY_DIR, is_locked, is_run_dir
from services.shared.wire.untrusted_json import decode_json

DATA_DIR_VARIABLE: Final = "NATSFLEET_DATA_DIR"
"""Set by the image. It makes the commands act on the container's node, whose roles may share this directory."""
NODE_VARIABLE: Final = "NATSFLEET_LOCAL_NODE"
"""The server name or the process ID of the node whose maintenance socket the commands use."""
ONLY_NODE: Final = "*"
"""Selects the node of a host that runs only one."""


class LocalNode(NamedTuple):
    """A node that this user may maintain. It has one supervisor, or one for each role that was started separately."""

    router: MaintenanceKey
    supervisors: tuple[MaintenanceKey, ...]


def list_temp_run_dirs(temp_dir: str) -> list[str]:
    """Return the directories that running nodes have in `temp_dir`."""
    try:
        names = sorted(os.listdir(temp_dir))
    except OSError:
        return []
    paths = [os.path.join(temp_dir, name) for name in names if is_run_dir(name)]
    return [path for path in paths if is_locked(path)]


def is_linked(path: str) -> bool:
    """Return whether a temporary directory only links to the run directory in a node's `data_dir`."""
    return os.path.basename(path).startswith(LINKED_PREFIX)


def list_run_dirs(environ: Mapping[str, str]) -> list[str]:
    """Return the run directory of every running node, and that of the container's node if it has one."""
    parents = (environ.get("TMPDIR", "/tmp"), SHARED_MEMORY_DIR)
    found = [path for parent in parents for path in list_temp_run_dirs(parent)]
    paths = [os.path.join(path, LINK) if is_linked(path) else path for path in found]
    if (data_dir := environ.get(DATA_DIR_VARIABLE)) and not paths and os.path.isdir(f"{data_dir}/run"):
        paths.append(f"{data_dir}/run")
    return list(dict.fromkeys(map(os.path.realpath, paths)))


def find_local_nodes(environ: Mapping[str, str]) -> list[LocalNode]:
    """Return the nodes whose maintenance socket this process can use. NODE_VARIABLE narrows them down."""
    wanted = environ.get(NODE_VARIABLE, "")
    if wanted.isdecimal() and (node := _read_node(_list_open_keys(wanted))):
        return [node]
    found = (_read_node(glob.glob(f"{glob.escape(path)}/*{KEY_SUFFIX}")) for path in list_run_dirs(environ))
    return [node for node in found if node is not None and wanted in ("", ONLY_NODE, node.router.server_name)]


def _list_open_keys(pid: str) -> list[str]:
    """A supervisor keeps its key file open, which makes it readable even in a private /tmp."""
    paths = []
    for link in glob.glob(f"/proc/{pid}/fd/*"):
        with suppress(OSError):
            paths += [link] * os.readlink(link).endswith(KEY_SUFFIX)
    return paths


def _read_node(paths: Iterable[str]) -> LocalNode | None:
    keys = []
    for path in sorted(paths):
        with (
            suppress(OSError, ValueError),
            open(path, "rb") as file,
        ):  # another user's node, or one that has just stopped
            keys.append(decode_json(file.read(), MaintenanceKey))
    keys = list(filter(is_listening, keys))
    router = next((key for key in keys if key.port), None)
    return None if router is None else LocalNode(router, tuple(keys))
