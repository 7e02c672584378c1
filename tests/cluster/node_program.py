"""Run a supervisor with test roles: `python -m tests.cluster.node_program FILE`.

FILE describes the node in JSON and is re-read on reload. `roles` holds the rows of the role table. All other keys are
options, with nested objects for option blocks.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from typing import Any

from msgspec.structs import replace

from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import FleetOptions, LogOptions, Options
from natsfleet.shared.linux.process import set_parent_death_signal
from natsfleet.shared.process.spawn import exit_immediately
from natsfleet.supervisor.app import LaunchConfig, run_node
from natsfleet.supervisor.node.roles import RoleSpec
from natsfleet.supervisor.reload.result import ReloadError, ReloadResult

_NESTED = {"log": LogOptions, "fleet": FleetOptions, "websocket": WebsocketOptions}


def read_options(path: str) -> Options:
    fields = _read(path)
    del fields["roles"]
    return replace(Options(), **{name: _NESTED[name](**v) if name in _NESTED else v for name, v in fields.items()})


def read_roles(path: str) -> tuple[RoleSpec, ...]:
    return tuple(RoleSpec(**{**row, "listeners": tuple(row.get("listeners", ()))}) for row in _read(path)["roles"])


def reload_options(path: str, before: Options) -> ReloadResult:
    try:
        after = read_options(path)
    except ValueError as error:
        raise ReloadError(str(error)) from error
    if after.max_payload_bytes == before.max_payload_bytes:
        return ReloadResult(options=after, lines=("Reloaded server configuration",))
    changed = f"Reloaded: max_payload = {after.max_payload_bytes}"
    return ReloadResult(options=after, lines=(changed, "Reloaded server configuration"))


def _read(path: str) -> dict[str, Any]:
    with open(path, encoding="utf-8") as file:
        fields: dict[str, Any] = json.load(file)
    return fields


if __name__ == "__main__":
    # Do not leave an orphaned node behind if the test run is killed.
    set_parent_death_signal(signal.SIGKILL, parent=os.getppid())
    spec_path = sys.argv[1]
    launch = LaunchConfig(
        options=read_options(spec_path),
        reload_config=lambda before: reload_options(spec_path, before),
        program="natsfleet-test",
        argv=tuple(sys.argv),
        roles=read_roles(spec_path),
    )
    exit_immediately(run_node(launch))
