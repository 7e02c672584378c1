"""`natsfleet status`: report which roles are ready, based on their readiness records.

The exit code suits health checks: 0 if every expected role is ready, 1 otherwise or if no node is running.
"""

from __future__ import annotations

import argparse
import glob
import os
from collections.abc import Mapping
from typing import NotRequired, TypedDict

from msgspec import Struct, to_builtins
from msgspec.structs import replace

from natsfleet.shared.process.command_line import add_json_option, command_parser, print_json, print_line
from natsfleet.shared.process.local_nodes import (
    DATA_DIR_VARIABLE,
    find_monitor_token,
    is_linked,
    list_run_dirs,
    list_temp_run_dirs,
    read_keys,
)
from natsfleet.shared.process.readiness import SUPERVISOR, ReadinessRecord, is_running, read_records
from natsfleet.supervisor.node.plan import UP_DATA_DIR


class NodeSummary(TypedDict):
    """One node in the output of `--json`. `roles` has "ready" for each role, or why it is not."""

    name: str
    run_dir: str
    pid: int | None
    ready: bool
    roles: dict[str, str]
    problems: NotRequired[object]
    """The list in `/problems`, or null if the monitor does not answer."""


class Status(Struct, frozen=True, kw_only=True):
    """The output lines for one node, and whether all of its roles are ready."""

    lines: tuple[str, ...]
    summary: NodeSummary
    monitor_url: str = ""

    @property
    def is_up(self) -> bool:
        return self.summary["ready"]


def describe_node(records: Mapping[str, ReadinessRecord], *, alive: frozenset[str], run_dir: str) -> Status:
    """Build a node's status from its readiness records. `alive` names those whose process is still running."""
    supervisors = [records[name] for name in sorted(records) if name.startswith(SUPERVISOR)]
    node = next((supervisor for supervisor in supervisors if supervisor.role in alive), None)
    if node is None:
        summary = NodeSummary(name="", run_dir=run_dir, pid=None, ready=False, roles={})
        return Status(lines=(f"no node is running in {run_dir}",), summary=summary)
    name = f"{node.name}, " if node.name else ""
    lines = [f"node        {name}pid {node.pid}, {_format_ports(node)}, since {node.since}"]
    roles = {}
    for role in (role for supervisor in supervisors for role in supervisor.roles):
        record = records.get(role)
        if record is None or record.role not in alive or record.problem:
            roles[role] = f"not ready: {record.problem}" if record and record.role in alive else "not ready"
            lines.append(f"{role:11} {roles[role]}")
        else:
            roles[role] = "ready"
            lines.append(f"{role:11} ready, pid {record.pid}, {_format_ports(record)}, since {record.since}")
    is_up = all(state == "ready" for state in roles.values())
    summary = NodeSummary(name=node.name, run_dir=run_dir, pid=node.pid, ready=is_up, roles=roles)
    url = next((each.monitor_url for each in supervisors if each.monitor_url and each.role in alive), "")
    return Status(lines=tuple(lines), summary=summary, monitor_url=url)


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "natsfleet status",
        "Shows which roles of the nodes on this machine are ready, and the problems that their monitors see.",
        example="natsfleet status /var/lib/natsfleet",
        exit_codes="0 if all roles are ready, 1 if one is not or no node is running, and 2 for wrong usage",
    )
    parser.add_argument(
        "directories",
        metavar="DIR",
        nargs="*",
        help="a node's data_dir (default: the container's node; else ./data, `make cluster` and nodes without a data_dir)",
    )
    parser.add_argument(
        "--all", action="store_true", help="show every running node of this user, whatever its data_dir is"
    )
    parser.add_argument(
        "--roles-only", action="store_true", help="do not ask for the problems, which never change the exit code"
    )
    add_json_option(parser)
    return parser


def print_status(arguments: list[str], *, environ: Mapping[str, str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    paths = [os.path.join(data_dir, "run") for data_dir in options.directories]
    is_all = options.all or (DATA_DIR_VARIABLE in environ and not paths)
    if is_all:
        paths += list_run_dirs(environ)
    elif not paths:
        paths = _find_run_dirs(environ.get("TMPDIR", "/tmp"))
    paths = list(dict.fromkeys(paths))
    statuses = [_read_status(path) for path in paths]
    if not options.roles_only:
        statuses = _add_problems(statuses)
    problem = "" if all(status.is_up for status in statuses) else "not all roles are ready"
    if not paths:
        where = "" if is_all else f" in ./{UP_DATA_DIR} or without a data directory"
        problem = f"no node is running{where}"
    if options.json:
        print_json({"nodes": [status.summary for status in statuses]}, error=problem)
    else:
        print_line("\n".join([line for status in statuses for line in status.lines] or [problem]))
    return int(bool(problem))


def _add_problems(statuses: list[Status]) -> list[Status]:
    from concurrent.futures import ThreadPoolExecutor

    from natsfleet.cli.problems import fetch_problems, format_problems

    def add(status: Status) -> Status:
        if not status.monitor_url:
            return status
        token = find_monitor_token(read_keys(status.summary["run_dir"]), status.monitor_url)
        found, summary = fetch_problems(status.monitor_url, token=token), status.summary.copy()
        summary["problems"] = None if isinstance(found, str) else to_builtins(found.problems)
        return replace(status, lines=(*status.lines, *format_problems(found)), summary=summary)

    with ThreadPoolExecutor() as pool:
        return list(pool.map(add, statuses))


def _read_status(path: str) -> Status:
    records = read_records(path)
    alive = frozenset(role for role, record in records.items() if is_running(record, run_dir=path))
    return describe_node(records, alive=alive, run_dir=path)


def _find_run_dirs(temp_dir: str) -> list[str]:
    """A cluster is listed whole, with its stopped nodes, as long as one of them is running."""
    default = os.path.join(UP_DATA_DIR, "run")
    cluster = sorted(filter(os.path.isdir, glob.glob(os.path.join(UP_DATA_DIR, "cluster", "*", "run"))))
    is_cluster_running = any(_read_status(path).summary["pid"] for path in cluster)
    temporary = [path for path in list_temp_run_dirs(temp_dir) if not is_linked(path)]
    return [default] * bool(read_records(default)) + cluster * is_cluster_running + temporary


def _format_ports(record: ReadinessRecord) -> str:
    return "ports " + ", ".join(f"{name} {port}" for name, port in record.ports.items()) if record.ports else "no ports"
