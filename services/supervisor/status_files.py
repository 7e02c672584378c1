"""The files that expose a node's state: readiness records, the pid file and the ports file.

I/O errors here are logged as `[ERR]` and are not fatal. Only a failure to write the pid file at startup stops the node.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from posixpath import normpath
from urllib.parse import quote

import msgspec

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.urls import join_host_port
from natsfleet.shared.process.maintenance import KEY_SUFFIX, MaintenanceKey
from natsfleet.shared.process.readiness import SUPERVISOR, ReadinessRecord, RunDir
from natsfleet.shared.process.role_plan import MONITORING_LISTENER
from natsfleet.supervisor.log.writer import LogWriter, format_errno
from natsfleet.supervisor.node.startup import write_pid_file
from natsfleet.supervisor.node.state import Node

WILDCARD_HOSTS = frozenset({"", "0.0.0.0", "::"})


def ports_file_name(*, program: str, pid: int) -> str:
    """Return `<program>_<pid>.ports`."""
    return f"{program}_{pid}.ports"


def build_listener_urls(*, scheme: str, bound_host: str, port: int, local_hosts: Sequence[str]) -> list[str]:
    """Return a listener's URLs. A wildcard host expands to every local address."""
    hosts = local_hosts if bound_host in WILDCARD_HOSTS else [bound_host]
    return [f"{scheme}://{join_host_port(host, port)}" for host in hosts]


def encode_ports_file(entries: Mapping[str, Sequence[str]]) -> str:
    """Encode the entries as compact JSON, preserving their order."""
    import json  # lazy: only needed with `ports_file_dir`

    return json.dumps({name: list(addresses) for name, addresses in entries.items()}, separators=(",", ":"))


def format_monitor_url(options: Options, node: Node) -> str:
    """Return where a program on this host reaches the monitoring port, or nothing if this supervisor has none."""
    if MONITORING_LISTENER not in node.listeners:
        return ""
    host = options.http_host or options.host
    host = "127.0.0.1" if host in ("", "0.0.0.0", "::") else f"[{host}]" if ":" in host else host
    scheme, path = "https" if options.https_port else "http", normpath(f"/{options.http_base_path.lstrip('/')}")
    return f"{scheme}://{host}:{node.listeners[MONITORING_LISTENER].port}{quote(path.rstrip('/'))}"


class StatusFiles:
    """Maintains a node's status files. `run_dir` is None if the directory could not be created."""

    def __init__(self, node: Node, log: LogWriter, run_dir: RunDir | None) -> None:
        self._node = node
        self._log = log
        self._run_dir = run_dir
        self._ports_path = ""
        # Separately started roles may share the directory.
        self._name = (
            f"{SUPERVISOR}-{node.plan.roles[0].name}" if node.is_separate and not node.rendezvous else SUPERVISOR
        )

    def start(self, *, since: str, options: Options) -> None:
        """Write the supervisor's record, which lists the expected roles. `since` is an RFC 3339 timestamp."""
        ports = {name: listener.port for name, listener in self._node.listeners.items()}
        roles = tuple(role.name for role in self._node.plan.roles)
        self._write_record(
            ReadinessRecord(
                role=self._name,
                pid=self._node.pid,
                ports=ports,
                since=since,
                roles=roles,
                name=options.server_name,
                monitor_url=format_monitor_url(options, self._node),
            )
        )

    def write_key(self, key: MaintenanceKey) -> None:
        """Tell this user's tools how to reach the maintenance socket. Call `start` first."""
        secret, purpose = msgspec.json.encode(key), "writing the key of the maintenance socket"
        self._change_run_dir(purpose, lambda run_dir: run_dir.write_secret(self._name, KEY_SUFFIX, secret))

    def mark_ready(self, role: str, *, pid: int, ports: Mapping[str, int], since: str, problem: str) -> None:
        """Write the role's readiness record."""
        self._write_record(ReadinessRecord(role=role, pid=pid, ports=ports, since=since, problem=problem))

    def mark_down(self, role: str) -> None:
        """Remove the role's readiness record."""
        self._change_run_dir(f"removing the readiness record of role {role}", lambda run_dir: run_dir.remove(role))

    def apply_reload(self, options: Options) -> None:
        """Write the pid and ports files to the locations in the reloaded options."""
        if options.pid_file:
            try:
                write_pid_file(options.pid_file)
            except OSError as error:
                self._log.write("ERR", f"Could not write pidfile: {_format_os_error('open', error)}")
        self.write_ports_file(options.ports_file_dir)

    def write_ports_file(self, directory: str) -> None:
        """Write the ports file if `directory` is set, and remove the old one if the directory changed."""
        path = (
            os.path.join(directory, ports_file_name(program=self._node.program, pid=self._node.pid))
            if directory
            else ""
        )
        if self._ports_path and self._ports_path != path:
            self._remove_ports_file()
        self._ports_path = path
        if not path:
            return
        text = encode_ports_file(self._ports_entries())
        try:
            with open(path, "w", encoding="ascii") as file:
                file.write(text)
        except OSError as error:
            self._log.write("ERR", f"Error writing ports file ({path}): {_format_os_error('open', error)}")

    def close(self) -> None:
        """Remove all status files except the pid file, which nats-server also leaves behind."""
        self._remove_ports_file()
        self._change_run_dir("removing readiness records", RunDir.close)

    def _remove_ports_file(self) -> None:
        if not self._ports_path:
            return
        try:
            os.unlink(self._ports_path)
        except OSError as error:
            self._log.write(
                "ERR", f"Error cleaning up ports file {self._ports_path}: {_format_os_error('remove', error)}"
            )
        self._ports_path = ""

    def _ports_entries(self) -> dict[str, list[str]]:
        from natsfleet.shared.linux.interfaces import local_hosts  # lazy: only needed for a ports file

        local = local_hosts()
        entries = {}
        specs = [listener for listener in self._node.plan.listeners if listener.name in _PORTS_ORDER]
        for spec in sorted(specs, key=lambda listener: _PORTS_ORDER.index(listener.name)):
            listener = self._node.listeners[spec.name]
            entries[spec.name] = build_listener_urls(
                scheme=spec.scheme, bound_host=listener.bound_host, port=listener.port, local_hosts=local
            )
        return entries

    def _write_record(self, record: ReadinessRecord) -> None:
        purpose = f"writing the readiness record of role {record.role}"
        self._change_run_dir(purpose, lambda run_dir: run_dir.write(record))

    def _change_run_dir(self, purpose: str, change: Callable[[RunDir], None]) -> None:
        if self._run_dir is not None:
            try:
                change(self._run_dir)
            except OSError as error:
                self._log.write("ERR", f"Error {purpose}: {error}")


_PORTS_ORDER = ("nats", "monitoring", "cluster", "profile", "websocket", "mqtt", "account_server", "http_api")


def _format_os_error(operation: str, error: OSError) -> str:
    return f"{operation} {error.filename}: {format_errno(error)}"
