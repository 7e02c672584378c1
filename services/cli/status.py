"""`natsfleet status`: report which roles are ready, based on their readiness records.

The exit code suits health checks: 0 if every expected role is ready, 1 otherwise or if no node is running.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from msgspec import Struct

from services.supervisor.node.plan import UP_DATA_DIR
from services.supervisor.status.readiness import (
    SUPERVISOR,
    ReadinessRecord,
    is_alive,
    is_locked,
    is_run_dir,
    read_records,
)


class Status(Struct, frozen=True, kw_only=True):
    """The output lines for one node, and whether all of its roles are ready."""

    lines: tuple[str, ...]
    is_up: bool


def describe_node(records: Mapping[str, ReadinessRecord], *, alive: frozenset[int], run_dir: str) -> Status:
    """Build a node's status from its readiness records. `alive` holds the pids that are still running."""
    supervisors = [records[name] for name in sorted(records) if name.startswith(SUPERVISOR)]
    node = next((supervisor for supervisor in supervisors if supervisor.pid in alive), None)
    if node is None:
        return Status(lines=(f"no node is running in {run_dir}",), is_up=False)
    lines = [f"node        pid {node.pid}, {_format_ports(node)}, since {node.since}"]
    is_up = True
    for role in (role for supervisor in supervisors for role in supervisor.roles):
        record = records.get(role)
        if record is None or record.pid not in alive:
            lines.append(f"{role:11} not ready")
            is_up = False
        else:
            lines.append(f"{role:11} ready, pid {record.pid}, {_format_ports(record)}, since {record.since}")
    return Status(lines=tuple(lines), is_up=is_up)


def print_status(data_dirs: list[str], *, temp_dir: str) -> int:
    """Print the status of the nodes in `data_dirs`, or by default of those in ./data and the temporary directory."""
    paths = [os.path.join(data_dir, "run") for data_dir in data_dirs]
    if not paths:
        default = os.path.join(UP_DATA_DIR, "run")
        paths = [default] if read_records(default) else []
        paths += _find_temp_run_dirs(temp_dir)
    if not paths:
        print(f"no node is running in ./{UP_DATA_DIR} or without a data directory")
        return 1
    is_up = True
    for path in paths:
        records = read_records(path)
        alive = frozenset(record.pid for record in records.values() if is_alive(record.pid))
        status = describe_node(records, alive=alive, run_dir=path)
        is_up = is_up and status.is_up
        print(*status.lines, sep="\n")
    return 0 if is_up else 1


def _find_temp_run_dirs(temp_dir: str) -> list[str]:
    try:
        names = sorted(os.listdir(temp_dir))
    except OSError:
        return []
    paths = [os.path.join(temp_dir, name) for name in names if is_run_dir(name)]
    return [path for path in paths if is_locked(path)]


def _format_ports(record: ReadinessRecord) -> str:
    return "ports " + ", ".join(f"{name} {port}" for name, port in record.ports.items()) if record.ports else "no ports"
