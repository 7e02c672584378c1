"""What a source asks of an origin that refuses its first request."""

import json
from types import SimpleNamespace

from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.sourcing.origin_client import OriginClient
from natsfleet.jetstream_node.streams.registry import Stream
from tests.unit.jetstream_node.sourcing.test_consumer_request import make_config


async def test_source_keeps_the_heartbeat_that_an_earlier_nats_server_gave_its_consumer():
    asked = []

    async def request_message(_account, _subject, body, **_options):
        config = json.loads(body)["config"]
        asked.append(config["idle_heartbeat"] // 10**9)
        error = {"code": 500, "err_code": 10012, "description": "heart beats can not be updated"}
        response = {"config": config} if asked[-1] == 1 else {"error": error}
        return SimpleNamespace(headers=b"", payload=json.dumps(response).encode())

    config = make_config(sources=[{"name": "O", "external": {"api": "$JS.hub.API"}}])
    stream = Stream(StreamAssignment(account="A", group=1, config=config, created=""))
    requester, account = SimpleNamespace(request_message=request_message), SimpleNamespace(name="A", number=1)
    client = OriginClient(requester, account, stream, config.sources[0], domain="")
    progress = SimpleNamespace(
        seq=0, message_time=0, identity="", error=None, has_history=False, removals="", rebuilds=0
    )
    consumer = await client.open_consumer(progress, timeout_s=1)
    assert (asked, consumer.heartbeat_s) == ([10, 1], 1)
