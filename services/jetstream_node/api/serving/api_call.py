"""An API request on its way from arrival to its response."""

from __future__ import annotations

from msgspec import Struct

from services.jetstream_node.api.handlers.request import Request, SyncHandler
from services.jetstream_node.api.serving.endpoint_table import ApiEndpoint
from services.jetstream_node.streams.registry import Account
from services.shared.engine.events import Delivery
from services.shared.engine.messages import SOLE_REQUEST_TAG


class ApiCall(Struct):
    """A delivery that matched `endpoint` with `args`. `prepared` answers it once its batch is ready."""

    account: Account
    endpoint: ApiEndpoint
    args: tuple[str, ...]
    event: Delivery
    attempts: int = 0
    prepared: SyncHandler | None = None
    lock_scope: str = ""
    """The consumer that a mutation has locked. Empty if it has locked the whole stream."""

    @property
    def is_sole(self) -> bool:
        """Whether no other node has received the request."""
        return self.event.tag == SOLE_REQUEST_TAG

    @property
    def size_bytes(self) -> int:
        return len(self.event.headers) + len(self.event.payload)

    def to_request(self, now_ns: int) -> Request:
        """Return the request as a handler sees it at wall-clock time `now_ns`."""
        event = self.event
        return Request(
            account=self.account,
            args=self.args,
            body=event.payload,
            now_ns=now_ns,
            headers=event.headers,
            reply=event.reply,
        )
