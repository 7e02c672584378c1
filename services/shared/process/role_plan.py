"""The startup parameters of a role process.

A role module defines `run(plan: RolePlan) -> int`, which returns the exit code. It runs in a single-threaded fork of
the supervisor with only descriptors 0 to 2, `plan.sockets` and `plan.control` open. It ignores signals and takes
commands from the control channel. The supervisor logs its stdout and stderr. A role must exit soon after `Stop`, and
immediately if the control channel closes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct, field

from natsfleet.shared.config.options.node import Options

ROUTER_ROLE: Final = "router"
JETSTREAM_ROLE: Final = "jetstream_node"
RESOLVER_ROLE: Final = "resolver"

NATS_LISTENER: Final = "nats"
WEBSOCKET_LISTENER: Final = "websocket"
MQTT_LISTENER: Final = "mqtt"
CLUSTER_LISTENER: Final = "cluster"
GATEWAY_LISTENER: Final = "gateway"
LEAF_LISTENER: Final = "leafnodes"
MONITORING_LISTENER: Final = "monitoring"
PROFILE_LISTENER: Final = "profile"
ACCOUNT_SERVER_LISTENER: Final = "account_server"
HTTP_API_LISTENER: Final = "http_api"

CLIENT_COUNTS: Final = "client-counts"
"""Key in `RolePlan.sockets` of the file in which several routers count their clients."""


class Identity(Struct, frozen=True, kw_only=True):
    """A node's identity, generated when the supervisor starts and kept across role restarts.

    `server_id` is a public server nkey and `xkey` a public curve key; the seeds are their secrets. A separately started
    role gets the ID and name from the router.
    """

    server_id: str
    server_name: str
    xkey: str
    seed: str = ""
    xkey_seed: str = ""
    monitor_token: str = ""
    """Lets the node's tools read its monitoring port in spite of `require_login`."""

    def __repr__(self) -> str:
        return f"Identity(server_id={self.server_id!r}, server_name={self.server_name!r})"


class RolePlan(Struct, frozen=True, kw_only=True):
    """Parameters for one start of a role.

    `sockets` maps listener names to non-blocking listening descriptors. Wildcard listeners are dual-stack, so IPv4
    peers appear as `::ffff:a.b.c.d`. `ports` has the bound ports of all the node's listeners.

    `control` is the `ControlChannel` descriptor, or None without a supervisor. `node_pid` is the PID shown to users,
    `started_ns` the node's wall-clock start time, and `incarnation` the role's restart count.
    """

    role: str
    options: Options
    identity: Identity
    sockets: Mapping[str, int]
    ports: Mapping[str, int] = field(default_factory=dict)
    control: int | None = None
    node_pid: int
    started_ns: int
    forked_uptime_s: float = 0
    """The system's uptime by which the supervisor had started each role once."""
    incarnation: int = 0
    argv: tuple[str, ...] = ()
    git_commit: str = ""
    router_number: int = 1
    """A router's number within the node. Only router 1 connects to other servers."""
    is_separate: bool = False
    """The role was started with `natsfleet ROLE`, so the node's other roles have their own supervisors."""
