"""Settings for connections that are handed over to the engine or accepted by its own listeners."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import asdict

from services.shared.engine.rules import CompiledPermissions

ConnectionKind: TypeAlias = Literal[
    "client", "link", "route", "jetstream", "router", "sibling", "leaf_below", "leaf_above", "gateway_out", "gateway_in"
]


class NoAuthRule(Struct, frozen=True, kw_only=True):
    """Lets the engine accept a plain CONNECT by itself when no authentication is required.

    `info` holds the two halves of the INFO sent after the first PONG. `metadata` holds the JSON fields that all such
    connections share.
    """

    info: tuple[bytes, bytes]
    metadata: bytes
    headers: bool


class TimeoutOverrides(Struct, frozen=True, kw_only=True):
    """Per-connection overrides of the ping and write timeout settings. None keeps the global setting.

    `write_deadline` is `(nanoseconds, display text)`. With `write_retry`, a receiver that misses the deadline stays
    connected if it made any progress. By default clients may be disconnected and servers are retried.
    """

    ping_max: int | None = None
    write_deadline: tuple[int, str] | None = None
    write_retry: bool | None = None

    def as_tuple(self) -> tuple[int | None, tuple[int, str] | None, bool | None]:
        """Return the fields in the order that the native module expects."""
        return self.ping_max, self.write_deadline, self.write_retry


DEFAULT_TIMEOUTS: Final = TimeoutOverrides()


class RemoteServer(NamedTuple):
    """The server behind a route, gateway or leafnode connection."""

    name: str
    traces: bool
    identifies_requesters: bool = False
    """It is trusted to name the clients of JetStream API requests."""
    metadata: bytes = b""
    """Describes a leafnode, which counts as the client of its requests."""


class Handover(Struct, frozen=True, kw_only=True):
    """The settings with which a connection is handed over to the engine.

    If `auth_timeout_ns` is None, the connection is already authenticated. Otherwise only CONNECT is accepted, within
    that time (0 for no limit). With `connect_optional`, any other first frame raises a `ConnectReceived` event with
    empty arguments. `client_info` is shared with imported services, unless it is None. With `mqtt`, a client speaks MQTT.

    `kind` is the type of peer. A `link` is another process of this node and is hidden from monitoring. A `route` has
    completed its handshake. `jetstream`, `router` and `sibling` are role links that use the route protocol.
    `leaf_below` is a leafnode and `leaf_above` is a hub.

    A route carries all accounts, only those in `pool_slot`, or with `one_account` only its own. `origins` says which
    leafnode origin extensions the remote server supports; `jetstream` and `natsfleet` also describe that server. `leaf`
    is the cluster name of a leafnode or hub, and whether it is isolated from other leafnodes' interest.
    """

    cid: int
    account: int
    permissions: CompiledPermissions | None
    verbose: bool
    pedantic: bool
    echo: bool
    headers: bool
    no_responders: bool
    payload_max: int
    subs_max: int
    ping_interval_ns: int
    first_pong_info: bytes
    metadata: bytes
    system: bool
    auth_timeout_ns: int | None
    client_info: tuple[bytes, bytes, bytes] | None = None
    connect_optional: bool = False
    no_auth_rule: NoAuthRule | None = None
    remote: RemoteServer | None = None
    leaf: tuple[bytes, bool] = (b"", False)
    origins: tuple[bool, bool, bool] = (False, False, False)
    kind: ConnectionKind = "client"
    pool_slot: int | None = None
    one_account: bool = False
    peer_hash: bytes = b""
    interest_only: bool = False
    jetstream: bool = False
    natsfleet: bool = False
    mqtt: bool = False
    timeouts: TimeoutOverrides = DEFAULT_TIMEOUTS

    def as_mapping(self) -> dict[str, object]:
        """Return the fields as the mapping that the native module expects."""
        values: dict[str, object] = asdict(self)
        rule = self.no_auth_rule
        values["timeouts"] = self.timeouts.as_tuple()
        values["no_auth_rule"] = None if rule is None else (*rule.info, rule.metadata, rule.headers)
        return values


class AcceptInfo(Struct, frozen=True, array_like=True):
    """Details of a connection accepted by an engine listener. `at_ns` is wall-clock time."""

    listener: int
    ip: str
    port: int
    nonce: bytes
    at_ns: int


class EngineListener(Struct, frozen=True, kw_only=True):
    """Configuration of a listener that the engine accepts from directly.

    `initial_handover` applies until CONNECT, with the client ID filled in. `info` is the INFO line, split where the
    client ID, the address and the optional nonce are inserted.
    """

    number: int
    initial_handover: Handover
    info: tuple[bytes, bytes]
    nonce: bool
