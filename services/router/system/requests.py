"""Subscribe to `$SYS.REQ` subjects and respond to requests.

The endpoint implementations are imported on the first request to keep startup fast.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.report_relay import ReportRelay
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.process.batches import StepQueue, run_steps
from natsfleet.shared.process.steps import Steps, run_at_once
from natsfleet.shared.system.jetstream_status import STREAM_ENDPOINTS
from natsfleet.shared.system.requests import EndpointError, Requester
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary, report_internal_error
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.router.monitoring.endpoints import RouterEndpoints
    from natsfleet.router.monitoring.routers.siblings import Siblings
    from natsfleet.shared.system.requests import Requester

WAITING_MAX: Final = 64
SERVER_ENDPOINTS: Final = (
    "IDZ",
    "STATSZ",
    "VARZ",
    "SUBSZ",
    "CONNZ",
    "ROUTEZ",
    "GATEWAYZ",
    "LEAFZ",
    "ACCOUNTZ",
    "JSZ",
    "HEALTHZ",
    "PROFILEZ",
    "EXPVARZ",
    "IPQUEUESZ",
    "RAFTZ",
)
ACCOUNT_ENDPOINTS: Final = ("SUBSZ", "CONNZ", "LEAFZ", "JSZ", "INFO", "STATZ", "CONNS")
NO_SYSTEM_ACCOUNT: Final = ""
"""The internal account used by role links when no system account is configured. Clients cannot bind to it."""
STATSZ: Final = "STATSZ"
INTERNAL_ERROR_RESPONSE: Final = b'{"error":{"code":503,"description":"%s"}}' % DESCRIPTION.encode()

DIRECT_ENDPOINTS: Final = ("RELOAD", "KICK", "LDM", "SERVERZ", "NODEZ", "WHYPERMISSION", "WHYDELIVERY")
"""Endpoints addressed by server ID only, with no PING form. SERVERZ lists the other known servers."""
ACCOUNT_SCOPED_REQUESTS: Final = (
    ("$SYS.REQ.USER.INFO", "USER.INFO"),
    ("$SYS.REQ.ACCOUNT.PING.CONNZ", "ACCOUNT.CONNZ"),
    ("$SYS.REQ.SERVER.PING.CONNZ", "ACCOUNT.CONNZ"),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", "ACCOUNT.STATZ"),
)
"""Requests that any account may make about itself. The system account gets only the first."""

_COUNTER_ENDPOINTS: Final = (STATSZ, "VARZ", "NODEZ", "ACCOUNTZ", "ACCOUNT.INFO", "ACCOUNT.STATZ", "ACCOUNT.CONNS")
"""Endpoints that report client counters."""
_ACCOUNT_TOKEN: Final = 3
_ACCOUNT_TAG_BASE: Final = 1 << 16
"""First subscription tag for account-scoped requests."""


class ReloadRequests:
    """Pending reload requests. `request_reload` sends the supervisor an ID, which its response echoes."""

    __slots__ = ("_next_id", "_request_reload", "_waiting")

    def __init__(self, request_reload: Callable[[int], None]) -> None:
        self._request_reload = request_reload
        self._next_id = 1
        self._waiting: dict[int, Requester] = {}

    def start(self, requester: Requester) -> None:
        """Request a reload. Raise EndpointError if too many are pending."""
        if len(self._waiting) >= WAITING_MAX:
            raise EndpointError(f"{WAITING_MAX} reload requests are already pending")
        request_id, self._next_id = self._next_id, self._next_id + 1
        self._waiting[request_id] = requester
        self._request_reload(request_id)

    def complete(self, request_id: int) -> Requester | None:
        """Remove a finished request and return its requester."""
        return self._waiting.pop(request_id, None)


class _Request(Struct, frozen=True, kw_only=True):
    endpoint: str
    headers: bytes
    body: bytes
    requester: Requester
    is_from_account: bool


def request_subjects(server_id: str, *, has_jetstream: bool = False) -> tuple[tuple[str, str], ...]:
    """Return a (subject, endpoint) pair for each request that the router serves."""
    ping = "$SYS.REQ.SERVER.PING"
    subjects = [(ping, STATSZ)]
    for name in SERVER_ENDPOINTS:
        subjects += [(f"{ping}.{name}", name), (f"$SYS.REQ.SERVER.{server_id}.{name}", name)]
    subjects += [(f"$SYS.REQ.SERVER.{server_id}.{name}", name) for name in DIRECT_ENDPOINTS]
    subjects += [(f"$SYS.REQ.ACCOUNT.*.{name}", f"ACCOUNT.{name}") for name in ACCOUNT_ENDPOINTS]
    delegated = STREAM_ENDPOINTS if has_jetstream else ()
    return tuple((subject, name) for subject, name in subjects if name.removeprefix("ACCOUNT.") not in delegated)


def _account_tag(account: int, index: int) -> int:
    return _ACCOUNT_TAG_BASE + account * len(ACCOUNT_SCOPED_REQUESTS) + index


class SystemRequests:
    """Dispatches system requests. `load` returns the endpoints, creating them on first use.

    `on_statsz_ping` is called for a STATSZ request without a reply subject, which triggers a broadcast.
    """

    __slots__ = (
        "_load",
        "_log",
        "_names",
        "_numbers",
        "_responses",
        "_served",
        "_subjects",
        "_system_client",
        "is_peer",
        "is_role",
        "on_statsz_ping",
        "relay",
    )

    def __init__(
        self,
        system_client: SystemClient,
        *,
        numbers: AccountNumbers,
        server_id: str,
        load: Callable[[], RouterEndpoints],
        has_jetstream: bool,
        log: Logger,
        responses: StepQueue,
    ) -> None:
        self._responses = responses
        self._log = log
        self._system_client = system_client
        self._numbers = numbers
        self._served: set[int] = set()
        self._load = load
        self.on_statsz_ping: Callable[[], None] = lambda: None
        self.is_role: Callable[[int], bool] = lambda cid: False
        """Whether a connection is the node's monitor or resolver."""
        self.is_peer: Callable[[int], bool] = lambda cid: False
        """Whether a connection leads to another router or server that relays its own clients' requests."""
        self.relay = ReportRelay(system_client, server_id=server_id)
        self._subjects = request_subjects(server_id, has_jetstream=has_jetstream)
        self._names = [name for _, name in self._subjects]

    def listen(self, account: int) -> None:
        """Subscribe to the request subjects in the system account, which cannot change without a restart."""
        for tag, (subject, _) in enumerate(self._subjects):
            self._system_client.subscribe(account=account, subject=subject, tag=tag)

    def serve_account(self, account: int, *, is_system: bool) -> None:
        """Subscribe to the account-scoped requests in `account`."""
        if account in self._served:
            return
        self._served.add(account)
        for index, (subject, _) in enumerate(ACCOUNT_SCOPED_REQUESTS[:1] if is_system else ACCOUNT_SCOPED_REQUESTS):
            self._system_client.subscribe(account=account, subject=subject, tag=_account_tag(account, index))

    def drop_account(self, account: int) -> None:
        """Undo `serve_account` for an account that has been removed."""
        if account in self._served:
            self._served.remove(account)
            for index in range(len(ACCOUNT_SCOPED_REQUESTS)):
                self._system_client.unsubscribe(_account_tag(account, index))

    def handle(self, event: Delivery) -> None:
        """Handle a request delivered by the engine."""
        with self._boundary(event):
            request = self._parse_request(event)
            if request.requester.reply:
                if self._accept(request):
                    self._responses.start(self._respond(event, request))
            elif request.endpoint == STATSZ:
                self.on_statsz_ping()

    def _respond(self, event: Delivery, request: _Request) -> Steps[None]:
        with self._boundary(event):
            self._reply(request, (yield from self._build_in_steps(request.endpoint, request.body, request.requester)))

    def _boundary(self, event: Delivery) -> Boundary:
        def respond() -> None:
            if event.reply:
                self._system_client.publish(account=event.account, subject=event.reply, body=INTERNAL_ERROR_RESPONSE)

        return Boundary(self._log, "a system request", on_failure=respond)

    async def handle_with_siblings(self, event: Delivery, siblings: Siblings) -> None:
        """Handle a request on a node with several routers, including all of their clients in the response."""
        with self._boundary(event):
            await self._handle_with_siblings(event, siblings)

    async def _handle_with_siblings(self, event: Delivery, siblings: Siblings) -> None:
        from natsfleet.router.monitoring.routers.merge import MERGED_ENDPOINTS, MergedRequest
        from natsfleet.router.monitoring.routers.siblings import Query

        request = self._parse_request(event)
        if request.endpoint not in MERGED_ENDPOINTS or not request.requester.reply:
            if request.endpoint in _COUNTER_ENDPOINTS:
                await siblings.query(Query())
            self.handle(event)
            return
        if not self._accept(request):
            return
        merged = MergedRequest(request.endpoint, request.body)
        others = await siblings.query(
            Query(endpoint=request.endpoint, account=request.requester.account, body=merged.body)
        )
        local = await run_steps(self._build_in_steps(request.endpoint, merged.body, request.requester))
        self._reply(request, local and merged.merge(local, others))

    def _accept(self, request: _Request) -> bool:
        """Relay an account's report request to other servers. Return False if the request is a duplicate."""
        if not request.is_from_account:
            return not self.relay.is_from_this_node(request.requester.reply)
        if self.is_peer(request.requester.cid):
            return False
        if request.endpoint.startswith("ACCOUNT."):
            self.relay.send(request.endpoint.removeprefix("ACCOUNT."), request.requester, request.body)
        return True

    def build_response(self, endpoint: str, body: bytes, requester: Requester) -> bytes:
        """Return this router's response, or empty bytes if the request does not target it."""
        return run_at_once(self._build_in_steps(endpoint, body, requester))

    def _build_in_steps(self, endpoint: str, body: bytes, requester: Requester) -> Steps[bytes]:
        try:
            return (yield from self._load().handle(endpoint, body, requester=requester)) or b""
        except Exception as error:
            report_internal_error(self._log, "a system request", error)
            return INTERNAL_ERROR_RESPONSE

    def _reply(self, request: _Request, response: bytes) -> None:
        from natsfleet.shared.system.requests import encode_response  # Lazy import.

        if response:
            parts = (
                encode_response(response, request_headers=request.headers) if request.headers else {"body": response}
            )
            self._system_client.publish(account=request.requester.number, subject=request.requester.reply, **parts)

    def _parse_request(self, event: Delivery) -> _Request:
        from natsfleet.shared.system.requests import Requester  # Lazy import.

        tag, account, sender = event.tag, event.account, event.sender
        account_name = ""
        if tag >= _ACCOUNT_TAG_BASE:
            name, account_name = (
                ACCOUNT_SCOPED_REQUESTS[(tag - _ACCOUNT_TAG_BASE) % len(ACCOUNT_SCOPED_REQUESTS)][1],
                self._numbers.name(account),
            )
        elif (name := self._names[tag]).startswith("ACCOUNT."):
            account_name = event.subject.decode(errors="replace").split(".")[_ACCOUNT_TOKEN]
        requester = Requester(
            cid=sender, account=account_name, is_trusted=self.is_role(sender), number=account, reply=event.reply
        )
        return _Request(
            endpoint=name,
            headers=event.headers,
            body=event.payload,
            requester=requester,
            is_from_account=tag >= _ACCOUNT_TAG_BASE,
        )
