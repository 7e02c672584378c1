"""How connections come to the engine: handed over by the control plane, or accepted by itself through a door."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from msgspec import Struct

from services.shared.engine.rules import Permit

ConnectionKind: TypeAlias = Literal[
    "client", "link", "route", "jetstream", "router", "sibling", "leaf_below", "leaf_above", "gateway_out", "gateway_in"
]


class OpenRule(Struct, frozen=True, kw_only=True):
    """Lets the engine settle a plain CONNECT by itself where nobody has to say who they are.

    `info` are the halves of the INFO after the first PONG; `about` are JSON members of the note, the same for everybody.
    """

    info: tuple[bytes, bytes]
    about: bytes
    headers: bool


class Watch(Struct, frozen=True, kw_only=True):
    """What holds for one connection in place of the limits for all: None is as for all.

    `write_deadline` is in nanoseconds, and for people. With `write_retry` a receiver that is late stays if it has taken
    anything; as for all means that clients may be cut and others stay.
    """

    ping_max: int | None = None
    write_deadline: tuple[int, str] | None = None
    write_retry: bool | None = None

    def as_members(self) -> tuple[int | None, tuple[int, str] | None, bool | None]:
        """The members in the native module's order."""
        return self.ping_max, self.write_deadline, self.write_retry


WATCHED_AS_ALL: Final = Watch()


class Handover(Struct, frozen=True, kw_only=True):
    """A connection as it is given to the engine; see `Admission` in `engine/core/src/conn.rs` for each member.

    `connect_within_ns` of None means that the connection is admitted; otherwise nothing but CONNECT is accepted, within
    that time (0: without limit); with `silent_ok` another first frame becomes a `connect` event with empty arguments.
    `client_info` is what services of other accounts may know (`services/router/client_info.py`), None where none may.
    `kind` is what the other end is (`Kind` in `engine/core/src/conn.rs`): a `client`; a `link` is another process of this
    node, which is neither counted nor shown; a `route` another server of the cluster, whose handshake is over; `jetstream`,
    `router` and `sibling` are role links that speak route frames; a `leaf_below` a
    leaf node, a `leaf_above` a hub. A route is told of all accounts, with `pool_slot` of those with this slot, with
    `one_account` of its own account only. `leaf` is the cluster of a leaf node or hub, and whether other leaf nodes'
    interest is kept from it. `origins` is what a route's server understands of lines on behalf of leaf nodes (`Origins`).
    `jetstream` and `natsfleet` describe the server at the other end of a route.
    """

    cid: int
    account: int
    permit: Permit | None
    verbose: bool
    pedantic: bool
    echo: bool
    headers: bool
    no_responders: bool
    payload_max: int
    subs_max: int
    ping_interval_ns: int
    first_pong_info: bytes
    about: bytes
    system: bool
    connect_within_ns: int | None
    client_info: tuple[bytes, bytes, bytes] | None = None
    silent_ok: bool = False
    open_rule: OpenRule | None = None
    leaf: tuple[bytes, bool] = (b"", False)
    origins: tuple[bool, bool, bool] = (False, False, False)
    kind: ConnectionKind = "client"
    pool_slot: int | None = None
    one_account: bool = False
    peer_hash: bytes = b""
    interest_only: bool = False
    jetstream: bool = False
    natsfleet: bool = False
    watch: Watch = WATCHED_AS_ALL

    def as_mapping(self) -> dict[str, object]:
        """The members by name, as the native module wants them."""
        members = {name: getattr(self, name) for name in _HANDOVER_MEMBERS}
        rule = self.open_rule
        members["watch"] = self.watch.as_members()
        members["open_rule"] = None if rule is None else (*rule.info, rule.about, rule.headers)
        return members


_HANDOVER_MEMBERS: Final = Handover.__struct_fields__


class Arrival(Struct, frozen=True, array_like=True):
    """How a connection came in through a door of the engine. `at_ns` is wall-clock time."""

    door: int
    ip: str
    port: int
    nonce: bytes
    at_ns: int


class Door(Struct, frozen=True, kw_only=True):
    """How the engine treats those who come through a listening socket that it accepts from by itself.

    `welcome` is what they may do before their CONNECT (its client id is filled in); `info` are the two halves of the INFO
    that greets them, around client id, address and, with `nonce`, the challenge.
    """

    number: int
    welcome: Handover
    info: tuple[bytes, bytes]
    nonce: bool
