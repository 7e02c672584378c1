"""Finds the nodes that run on this host or in this container, by their run directories."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from natsfleet.shared.linux.process_table import list_open_files, list_private_roots
from natsfleet.shared.process.maintenance import KEY_SUFFIX, MaintenanceKey, is_listening
from natsfleet.shared.process.readiness import LINK, LINKED_PREFIX, SHARED_MEMORY_DIR, is_locked, is_run_dir
from natsfleet.shared.telemetry.release import PRODUCT, SERVER_PROGRAM
from natsfleet.shared.wire.untrusted_json import decode_json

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
    parents = (os.path.abspath(environ.get("TMPDIR", "/tmp")), SHARED_MEMORY_DIR)
    paths: dict[tuple[int, int], str] = {}
    for root in ("", *list_private_roots((PRODUCT, SERVER_PROGRAM))):
        for found in (path for parent in parents for path in list_temp_run_dirs(root + parent)):
            with suppress(OSError):  # the node has just stopped
                path = root + os.readlink(os.path.join(found, LINK)) if is_linked(found) else found
                status = os.stat(path)
                paths.setdefault((status.st_dev, status.st_ino), _shorten(path, root))
    if (data_dir := environ.get(DATA_DIR_VARIABLE)) and not paths and os.path.isdir(f"{data_dir}/run"):
        return [os.path.realpath(f"{data_dir}/run")]
    return list(paths.values())


def _shorten(path: str, root: str) -> str:
    """Return the path without `root`, if this process sees the same directory there."""
    plain = os.path.realpath(path.removeprefix(root))
    return plain if os.path.exists(plain) and os.path.samefile(plain, path) else path


def find_local_nodes(environ: Mapping[str, str]) -> list[LocalNode]:
    """Return the nodes whose maintenance socket this process can use. NODE_VARIABLE narrows them down."""
    wanted = environ.get(NODE_VARIABLE, "")
    # A supervisor keeps its key file open.
    if wanted.isdecimal() and (node := _group_keys(_read_keys(list_open_files(wanted, suffix=KEY_SUFFIX)))):
        return [node]
    found = (_group_keys(read_keys(path)) for path in list_run_dirs(environ))
    return [node for node in found if node is not None and wanted in ("", ONLY_NODE, node.router.server_name)]


def read_keys(run_dir: str) -> list[MaintenanceKey]:
    """Return the keys in a run directory whose maintenance sockets this process can use."""
    return _read_keys(glob.glob(f"{glob.escape(run_dir)}/*{KEY_SUFFIX}"))


def find_monitor_token(keys: Iterable[MaintenanceKey], url: str) -> str:
    """Return the token for a URL on the monitoring port of one of these supervisors. No other URL gets one."""
    return next(
        (key.monitor_token for key in keys if key.monitor_url and f"{url}/".startswith(f"{key.monitor_url}/")), ""
    )


def _read_keys(paths: Iterable[str]) -> list[MaintenanceKey]:
    keys = []
    for path in sorted(paths):
        with (
            suppress(OSError, ValueError),
            open(path, "rb") as file,
        ):  # another user's node, or one that has just stopped
            keys.append(decode_json(file.read(), MaintenanceKey))
    return list(filter(is_listening, keys))


def _group_keys(keys: list[MaintenanceKey]) -> LocalNode | None:
    router = next((key for key in keys if key.port), None)
    return None if router is None else LocalNode(router, tuple(keys))
