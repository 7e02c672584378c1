"""Listens for requests of the system account and sends the answers (reference: security 8.4).

Light on purpose: what it takes to answer is loaded with the first request, so that a router starts without it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from services.router.account_reports import ReportRelay
from services.router.own_traffic import OwnTraffic
from services.shared.engine.events import (
    Delivery,
)
from services.shared.member.accounts import AccountNumbers
from services.shared.member.stream_endpoints import STREAM_ENDPOINTS
from services.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from services.router.role_links.siblings_loop import Siblings
    from services.router.views.endpoints import RouterEndpoints
    from services.shared.member.system_services import Asker

SERVER_ENDPOINTS: Final = (
    "IDZ", "STATSZ", "VARZ", "SUBSZ", "CONNZ", "ROUTEZ", "GATEWAYZ", "LEAFZ", "ACCOUNTZ", "JSZ", "HEALTHZ",
    "PROFILEZ", "EXPVARZ", "IPQUEUESZ", "RAFTZ",
)  # fmt: skip
ACCOUNT_ENDPOINTS: Final = ("SUBSZ", "CONNZ", "LEAFZ", "JSZ", "INFO", "STATZ", "CONNS")
NO_SYSTEM_ACCOUNT: Final = ""
"""The name of the account that links live in when no system account is configured. Nobody else can be in it."""
STATISTICS: Final = "STATSZ"
FAILED: Final = b'{"error":{"code":503,"description":"internal error, see the log of the server"}}'

ORDERS: Final = ("RELOAD", "KICK", "LDM", "SERVERZ", "NODEZ", "WHYPERMISSION", "WHYDELIVERY")
"""What can only be asked of one server, by its id. SERVERZ names the other servers that it knows of."""
OWN_REQUESTS: Final = (
    ("$SYS.REQ.USER.INFO", "USER.INFO"),
    ("$SYS.REQ.ACCOUNT.PING.CONNZ", "ACCOUNT.CONNZ"),
    ("$SYS.REQ.SERVER.PING.CONNZ", "ACCOUNT.CONNZ"),
    ("$SYS.REQ.ACCOUNT.PING.STATZ", "ACCOUNT.STATZ"),
)
"""What every account may ask about itself (reference: security 8.6); the system account only the first."""

_COUNTED: Final = (STATISTICS, "VARZ", "ACCOUNTZ", "ACCOUNT.INFO", "ACCOUNT.STATZ", "ACCOUNT.CONNS")
"""The endpoints that show counters of clients."""
_ACCOUNT_TOKEN: Final = 3
_OWN_TAGS: Final = 1 << 16
"""Requests of accounts about themselves have tags from here on."""


class _Request(Struct, frozen=True, kw_only=True):
    endpoint: str
    headers: bytes
    body: bytes
    asker: Asker
    is_from_account: bool


def requests_of(server_id: str, *, streams_elsewhere: bool = False) -> tuple[tuple[str, str], ...]:
    """Every subject that is answered, and the endpoint that answers it."""
    ping = "$SYS.REQ.SERVER.PING"
    subjects = [(ping, STATISTICS)]
    for name in SERVER_ENDPOINTS:
        subjects += [(f"{ping}.{name}", name), (f"$SYS.REQ.SERVER.{server_id}.{name}", name)]
    subjects += [(f"$SYS.REQ.SERVER.{server_id}.{name}", name) for name in ORDERS]
    subjects += [(f"$SYS.REQ.ACCOUNT.*.{name}", f"ACCOUNT.{name}") for name in ACCOUNT_ENDPOINTS]
    elsewhere = STREAM_ENDPOINTS if streams_elsewhere else ()
    return tuple((subject, name) for subject, name in subjects if name.removeprefix("ACCOUNT.") not in elsewhere)


class SystemRequests:
    """Answers the requests that arrive. `load` makes the endpoints when the first one comes, and gives them each time.

    `on_nudge` is called when somebody asks for statistics and does not say where to: then everybody is told.
    """

    __slots__ = (
        "_load",
        "_log",
        "_names",
        "_numbers",
        "_own",
        "_served",
        "_subjects",
        "is_peer",
        "is_role",
        "on_nudge",
        "relay",
    )

    def __init__(
        self, own: OwnTraffic, *, numbers: AccountNumbers, server_id: str, load: Callable[[], RouterEndpoints],
        streams_elsewhere: bool, log: Logger,
    ) -> None:  # fmt: skip
        self._log = log
        self._own = own
        self._numbers = numbers
        self._served: set[int] = set()
        self._load = load
        self.on_nudge: Callable[[], None] = lambda: None
        self.is_role: Callable[[int], bool] = lambda cid: False
        """Whether a connection is the node's monitor or resolver."""
        self.is_peer: Callable[[int], bool] = lambda cid: False
        """Whether a connection leads to another router or server that relays its own clients' requests."""
        self.relay = ReportRelay(own, server_id=server_id)
        self._subjects = requests_of(server_id, streams_elsewhere=streams_elsewhere)
        self._names = [name for _, name in self._subjects]

    def listen(self, account: int) -> None:
        """Answers requests in this account from now on. The system account is the same until the next start."""
        for tag, (subject, _) in enumerate(self._subjects):
            self._own.subscribe(account=account, subject=subject, tag=tag)

    def serve(self, account: int, *, is_system: bool) -> None:
        """Answers what an account asks about itself, from now on."""
        if account in self._served:
            return
        self._served.add(account)
        for at, (subject, _) in enumerate(OWN_REQUESTS[:1] if is_system else OWN_REQUESTS):
            tag = _OWN_TAGS + account * len(OWN_REQUESTS) + at
            self._own.subscribe(account=account, subject=subject, tag=tag)

    def take(self, event: Delivery) -> None:
        """Answers one request: a `deliver` event. Without a reply subject there is nobody to answer."""
        request = self._read(event)
        if request.asker.reply:
            if self._accept(request):
                self._reply(request, self.answer(request.endpoint, request.body, request.asker))
        elif request.endpoint == STATISTICS:
            self.on_nudge()

    async def take_for_node(self, event: Delivery, siblings: Siblings) -> None:
        """The same in a node with several routers, whose clients all belong in the answer."""
        from services.router.role_links.siblings_loop import Query
        from services.router.views.merged_answers import MERGED, MergedRequest

        request = self._read(event)
        if request.endpoint not in MERGED or not request.asker.reply:
            if request.endpoint in _COUNTED:
                await siblings.ask(Query())
            self.take(event)
            return
        if not self._accept(request):
            return
        merged = MergedRequest(request.endpoint, request.body)
        others = await siblings.ask(Query(endpoint=request.endpoint, account=request.asker.account, body=merged.body))
        own = self.answer(request.endpoint, merged.body, request.asker)
        self._reply(request, own and merged.merge(own, others))

    def _accept(self, request: _Request) -> bool:
        """Relays an account's report request. False for a request that reaches this node twice."""
        if not request.is_from_account:
            return not self.relay.is_from_this_node(request.asker.reply)
        if self.is_peer(request.asker.cid):
            return False
        if request.endpoint.startswith("ACCOUNT."):
            self.relay.send(request.endpoint.removeprefix("ACCOUNT."), request.asker, request.body)
        return True

    def answer(self, endpoint: str, body: bytes, asker: Asker) -> bytes:
        """This router's answer; empty if the request is not meant for it."""
        try:
            return self._load().answer(endpoint, body, asker=asker) or b""
        except Exception as error:
            # A monitoring request must not be able to end the router.
            self._log.error(f"A request failed, {endpoint}: {type(error).__name__}: {error}")
            return FAILED

    def _reply(self, request: _Request, answer: bytes) -> None:
        from services.shared.member.encoding import encoded  # Loaded late, like the endpoints.

        if answer:
            parts = encoded(answer, request_headers=request.headers) if request.headers else {"body": answer}
            self._own.publish(account=request.asker.number, subject=request.asker.reply, **parts)

    def _read(self, event: Delivery) -> _Request:
        from services.shared.member.system_services import Asker  # Loaded late, like the endpoints.

        tag, account, sender = event.tag, event.account, event.sender
        of_account = ""
        if tag >= _OWN_TAGS:
            name, of_account = OWN_REQUESTS[(tag - _OWN_TAGS) % len(OWN_REQUESTS)][1], self._numbers.name(account)
        elif (name := self._names[tag]).startswith("ACCOUNT."):
            of_account = event.subject.decode(errors="replace").split(".")[_ACCOUNT_TOKEN]
        asker = Asker(cid=sender, account=of_account, is_trusted=self.is_role(sender), number=account, reply=event.reply)
        return _Request(
            endpoint=name,
            headers=event.headers,
            body=event.payload,
            asker=asker,
            is_from_account=tag >= _OWN_TAGS,
        )
