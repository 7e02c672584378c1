"""The JetStream client, and the rules by which the router and the tools repeat its requests."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest

from natsfleet.router.jetstream.client import JetStreamClient, RejectedError, StoreError
from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError, JetStream
from natsfleet.shared.net.jetstream import PubAck
from natsfleet.shared.wire.jetstream_errors import ErrorCode

INFO = {"config": {"name": "S", "unknown": 1}, "state": {"last_seq": 7}}


def encode(response):
    return response if isinstance(response, bytes) else json.dumps(response).encode()


def build_error(code):
    return {"error": {"code": code.status, "err_code": code, "description": code.description}}


def open_tools_client(responses):
    async def request(_subject, _payload, **_options):
        response = responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return SimpleNamespace(headers=b"", payload=encode(response))

    return JetStream(SimpleNamespace(request=request, settings=SimpleNamespace(api_prefix="$JS.API.")), side="server")


def open_router_client(responses):
    def publish(message, *, tag):
        if responses:
            client.on_response(SimpleNamespace(subject=message.reply, headers=b"", payload=encode(responses.pop(0))))

    engine = SimpleNamespace(publish=publish, subscribe=lambda *_arguments, **_options: None)
    client = JetStreamClient(engine, account=1, inbox="inbox.", tag=1)
    return client


both_clients = pytest.mark.parametrize(
    ("open_client", "rejection"), [(open_tools_client, ApiError), (open_router_client, RejectedError)]
)


@both_clients
async def test_only_temporary_errors_are_repeated(open_client, rejection, autojump_clock):
    temporary = [build_error(ErrorCode.UNAVAILABLE), build_error(ErrorCode.TOO_MANY_REQUESTS)]
    client = open_client([*temporary, INFO, build_error(ErrorCode.STREAM_NOT_FOUND), INFO])
    info = await client.stream("S")
    assert (info.config, info.state.last_seq) == (INFO["config"], 7)
    with pytest.raises(rejection) as raised:
        await client.stream("S")
    assert raised.value.err_code == ErrorCode.STREAM_NOT_FOUND


@both_clients
async def test_only_the_named_absence_is_no_error(open_client, rejection):
    no_stream, no_consumer = build_error(ErrorCode.STREAM_NOT_FOUND), build_error(ErrorCode.CONSUMER_NOT_FOUND)
    client = open_client([no_stream, no_consumer, no_stream, no_stream])
    assert await client.find_stream("S") is None
    await client.delete_consumer("S", "C")
    await client.delete_consumer("S", "C", needs_stream=False)
    with pytest.raises(rejection):
        await client.delete_consumer("S", "C")


@pytest.mark.parametrize("deleted", [0, 1, 300, 1024])
async def test_names_has_every_lasting_stream_although_others_are_deleted_between_the_pages(deleted):
    names = [f"S{number:04}" for number in range(2500)]
    lasting = names[deleted:]

    async def request(_subject, payload, **_options):
        offset = json.loads(payload)["offset"]
        page = {"total": len(names), "streams": names[offset : offset + 1024]}
        names[:] = lasting
        return SimpleNamespace(headers=b"", payload=encode(page))

    connection = SimpleNamespace(request=request, settings=SimpleNamespace(api_prefix="$JS.API."))
    listed = await JetStream(connection, side="server").names("STREAM.NAMES")
    assert listed[-len(lasting) :] == lasting
    assert len(listed) == len(set(listed))


async def test_names_starts_again_after_a_refused_page():
    first, last = {"total": 9, "streams": list("abcdefgh")}, {"total": 9, "streams": list("hi")}
    client = open_tools_client([first, build_error(ErrorCode.BAD_REQUEST), first, last])
    assert await client.names("STREAM.NAMES") == list("abcdefghi")
    client = open_tools_client([first, build_error(ErrorCode.BAD_REQUEST)] * 4)
    with pytest.raises(ApiError):
        await client.names("STREAM.NAMES")


async def test_router_passes_over_a_reply_that_is_not_from_jetstream(autojump_clock):
    client = open_router_client([b"hello", b"", {"stream": "S", "seq": 3}])
    assert await client.publish("s", b"", headers=b"") == PubAck("S", 3)
    with pytest.raises(StoreError, match="did not respond to s"):
        await client.publish("s", b"", headers=b"")


async def test_tools_tell_a_rejection_from_an_unknown_outcome():
    lost = RequestError("the connection was lost")
    client = open_tools_client([build_error(ErrorCode.STREAM_NOT_FOUND), lost, b"hello"])
    with pytest.raises(ApiError, match=r"the server rejected STREAM\.DELETE\.S: stream not found") as raised:
        await client.call("STREAM.DELETE.S")
    assert (raised.value.rejection.code, raised.value.unanswered) == (404, None)
    with pytest.raises(ApiError) as raised:
        await client.request("s", b"")
    assert (raised.value.rejection, raised.value.unanswered) == (None, lost)
    with pytest.raises(CommandError, match="not from JetStream"):
        await client.stream("S")


def test_client_imports_no_event_loop():
    program = "import sys, natsfleet.shared.net.jetstream; print({'anyio', 'asyncio', 'trio'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"
