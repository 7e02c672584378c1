"""A create request locks the consumer that it names, in its subject or in its body."""

from __future__ import annotations

from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall, ApiDispatcher
from natsfleet.jetstream_node.api.serving.endpoint_table import ENDPOINTS
from natsfleet.jetstream_node.api.serving.locks import WHOLE_STREAM, LockScopes
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.shared.engine.events import Delivery


def test_scope_is_the_consumer_if_there_is_one() -> None:
    scopes, account = LockScopes(), Account("A", 1, is_system=False, limits=None)

    def choose(subject: str, body: bytes) -> str:
        matched = ApiDispatcher(ENDPOINTS).find(subject.split("."))
        assert matched is not None
        return scopes.choose(ApiCall(account, *matched, Delivery(0, 0, 0, subject.encode(), b"", b"", body)))

    assert choose("CONSUMER.CREATE.S.C", b'{"config":{"name":"D"}}') == "C"
    assert choose("CONSUMER.CREATE.S", b'{"config":{"NAME":"C"}}') == "C"
    assert choose("CONSUMER.CREATE.S", b"{") == choose("STREAM.PURGE.S", b"{}") == WHOLE_STREAM
    assert len({choose("CONSUMER.CREATE.S", b"{}"), choose("CONSUMER.CREATE.S", b"{}"), WHOLE_STREAM}) == 3
