"""Blocking requests to a node's system account.

They go through the maintenance socket, so they work whatever logins and certificates the test has configured.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeVar

from msgspec import Struct

from natsfleet.shared.client.client import connect
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.local import select_local_node
from natsfleet.shared.client.settings import ConnectionSettings
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.shared.wire.untrusted_json import decode_json
from natsfleet.testing.errors import ServerError
from natsfleet.testing.running import run_blocking
from natsfleet.tools.admin import reload_node
from natsfleet.tools.spread import SystemResponse

_Data = TypeVar("_Data")
_OWN_ENDPOINT: Final = "$SYS.REQ.SERVER.{server_id}."
_ROWS_MAX: Final = 100_000


class Connection(Struct, frozen=True):
    """A row of CONNZ."""

    cid: int
    kind: str = ""
    name: str = ""
    mqtt_client: str = ""

    @property
    def label(self) -> str:
        """The name by which a test knows the client."""
        return self.mqtt_client or self.name


class Replica(NamedTuple):
    """A node's copy of a stream, and the leader that the node knows, if any."""

    account: str
    stream: str
    leader: str


class _Connections(Struct, frozen=True):
    connections: list[Connection] | None = None


class _Health(Struct, frozen=True):
    status: str
    error: str = ""


class _Route(Struct, frozen=True):
    remote_id: str


class _Routes(Struct, frozen=True):
    routes: list[_Route] | None = None


class _Group(Struct, frozen=True):
    leader: str = ""


class _Stream(Struct, frozen=True):
    name: str
    cluster: _Group = _Group()


class _Account(Struct, frozen=True):
    name: str
    stream_detail: list[_Stream] | None = None


class _JetStream(Struct, frozen=True):
    account_details: list[_Account] | None = None


class _Outcome(Struct, frozen=True):
    error: ErrorInfo | None = None


class SystemClient:
    """Asks the node whose main process is `pid`. Every method raises ServerError if it gets no response or a refusal."""

    def __init__(self, name: str, *, pid: int, url: str) -> None:
        self._name = name
        self._settings = ConnectionSettings(url=url, local_node=str(pid))

    def find_health_problem(self) -> str:
        """Return why the node is not healthy, or nothing if it is."""
        health = self._read("HEALTHZ", {}, SystemResponse[_Health])
        if health.status == "ok":
            return ""
        return health.error or health.status

    def count_peers(self) -> int:
        """Return the number of servers to which the node has a route."""
        routes = self._read("ROUTEZ", {}, SystemResponse[_Routes]).routes or ()
        return len({route.remote_id for route in routes})

    def list_replicas(self) -> list[Replica]:
        """Return the streams of which this node has a copy."""
        request = {"accounts": True, "streams": True, "limit": _ROWS_MAX}
        replicas = []
        for account in self._read("JSZ", request, SystemResponse[_JetStream]).account_details or ():
            for stream in account.stream_detail or ():
                replicas.append(Replica(account=account.name, stream=stream.name, leader=stream.cluster.leader))
        return replicas

    def list_clients(self, *, account: str = "") -> list[Connection]:
        """Return the client connections, of one account or of all."""
        page = self._read("CONNZ", {"acc": account, "limit": _ROWS_MAX}, SystemResponse[_Connections])
        return [connection for connection in page.connections or () if connection.kind == "Client"]

    def kick(self, cid: int) -> None:
        """Close a connection. The node refuses that only for one that has closed by itself, which is no error here."""
        self._request(f"{_OWN_ENDPOINT}KICK", {"cid": cid})

    def purge_account(self, account: str) -> None:
        """Delete all streams of an account."""
        outcome = decode_json(self._request(f"$JS.API.ACCOUNT.PURGE.{account}", {}), _Outcome)
        if outcome.error is not None:
            raise ServerError(f"{self._name} did not purge the account {account}: {outcome.error.description}")

    def reload(self) -> None:
        """Reload the configuration, and wait until it is in effect."""
        try:
            reload_node(select_local_node(self._settings.local_node))
        except CommandError as error:
            raise ServerError(str(error)) from None

    def _read(self, endpoint: str, request: Mapping[str, object], response_type: type[SystemResponse[_Data]]) -> _Data:
        response = decode_json(self._request(_OWN_ENDPOINT + endpoint, request), response_type)
        if response.data is None:
            cause = "its response is empty" if response.error is None else response.error.description
            raise ServerError(f"{self._name} refused {endpoint}: {cause}")
        return response.data

    def _request(self, subject: str, request: Mapping[str, object]) -> bytes:
        async def exchange() -> bytes:
            async with connect(self._settings) as client:
                addressed = subject.format(server_id=client.info.server_id)
                reply = await client.request(addressed, json.dumps(request).encode())
                return reply.payload

        try:
            return run_blocking(exchange)
        except CommandError as error:
            raise ServerError(f"{self._name} did not answer: {error}") from None
