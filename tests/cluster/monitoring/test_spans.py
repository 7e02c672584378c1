"""`fleet { otlp }` exports spans, directly to the test's receiver or through a real collector."""

import signal
import socket
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trio
import yaml
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.tools import find_tool

PARENT_ID = "00f067aa0ba902b7"


def traceparent(number, flags="01"):
    return f"traceparent: 00-{number:032x}-{PARENT_ID}-{flags}"


def read_attributes(owner):
    return {each.key: each.value.string_value or each.value.int_value for each in owner.attributes}


class Receiver(ThreadingHTTPServer):
    """Keeps each span as a dictionary, and the body and the login of each request."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.spans, self.bodies, self.logins = [], b"", set()
        self.url, self.path = f"http://127.0.0.1:{self.server_port}", "/v1/traces"

    def find(self, number):
        return [span for span in self.spans if span["trace"] == number]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        assert self.path == self.server.path
        self.server.bodies += (body := self.rfile.read(int(self.headers["Content-Length"])))
        self.server.logins.add(self.headers["Authorization"])
        for node in ExportTraceServiceRequest.FromString(body).resource_spans:
            self.server.spans += [
                {"name": span.name, "trace": int.from_bytes(span.trace_id), "error": span.status.message}
                | {"id": span.span_id.hex(), "parent": span.parent_span_id.hex()}
                | read_attributes(node.resource)
                | read_attributes(span)
                for scope in node.scope_spans
                for span in scope.spans
            ]
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


@pytest.fixture
def receiver():
    with Receiver() as server:
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@contextmanager
def collector(folder, receiver):
    """Yield the URL of a collector that passes its spans on to the receiver."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    pipeline = {"receivers": ["otlp"], "exporters": ["otlp_http"]}
    config = {
        "receivers": {"otlp": {"protocols": {"http": {"endpoint": address}}}},
        "exporters": {"otlp_http": {"endpoint": receiver.url, "compression": "none"}},
        "service": {"pipelines": {"traces": pipeline}, "telemetry": {"metrics": {"level": "none"}}},
    }
    (folder / "collector.yml").write_text(yaml.safe_dump(config))
    with subprocess.Popen([find_tool("otelcol"), folder / "collector.yml"]) as process:
        try:
            yield f"http://{address}"
        finally:
            process.kill()


@pytest.fixture(params=["direct", "collector"])
def endpoint(request, receiver, tmp_path):
    if request.param == "direct":
        yield receiver.url
    else:
        with collector(tmp_path, receiver) as url:
            yield url


async def test_message_is_received_routed_stored_and_delivered(fleet, receiver, endpoint):
    cluster = JetStreamCluster(fleet)
    for name in cluster.names:
        cluster.start(name, more=f'server_tags: [{name}], fleet {{ otlp {{ endpoint: "{endpoint}" }} }}')
    await cluster.seed(placement={"tags": ["n2"]}, max_msg_size=500)
    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "billing", deliver_policy="new")
        await js.publish("ORDERS.new", b"confidential", traceparent(1), "Token: confidential")
        await js.pull("ORDERS", "billing")
        assert (await js.next_delivery()).header == header_block(traceparent(1), "Token: confidential")
        await js.publish("ORDERS.new", b"", traceparent(2, "00"))
        await js.publish("ORDERS.new", bytes(600), traceparent(3))
    expected = {("receive", "n1"), ("route", "n1"), ("receive", "n2"), ("store", "n2"), ("deliver", "n2")}
    await eventually(lambda: expected <= {(each["name"], each["service.instance.id"]) for each in receiver.find(1)})
    spans = {(each["name"], each["service.instance.id"]): each for each in receiver.find(1)}
    assert (
        spans["receive", "n1"]["parent"] == PARENT_ID and spans["route", "n1"]["parent"] == spans["receive", "n1"]["id"]
    )
    delivery = spans["deliver", "n2"]
    assert (delivery["messaging.consumer.group.name"], delivery["nats.stream.sequence"]) == ("billing", 21)
    assert (delivery["messaging.destination.name"], delivery["nats.account"]) == ("ORDERS.new", "APP")
    await eventually(lambda: any("maximum payload exceeded" in each["error"] for each in receiver.find(3)))
    assert receiver.find(2) == [] and b"confidential" not in receiver.bodies


async def test_sample_follows_the_trace_id(fleet, receiver):
    otlp = f'endpoint: "{receiver.url}", sampling: "10%", headers {{ Authorization: "Bearer x" }}'
    cluster = JetStreamCluster(fleet, 1).start(more=f"fleet {{ otlp {{ {otlp} }} }}")
    await cluster.seed()
    async with cluster.client() as js:
        for number in range(1, 101):
            await js.publish("ORDERS.new", b"", traceparent(number))
    await eventually(lambda: receiver.find(100))
    assert {each["trace"] for each in receiver.spans} == {*range(1, 10), 100} and receiver.logins == {"Bearer x"}


async def test_collector_that_is_down_is_logged(fleet):
    cluster = JetStreamCluster(fleet, 1).start(
        more=f'fleet {{ otlp {{ endpoint: "http://127.0.0.1:{free_ports(1)[0]}" }} }}'
    )
    await cluster.seed()
    async with cluster.client() as js:
        assert (await js.publish("ORDERS.new", b"", traceparent(1)))["seq"] == 21
    await cluster.wait_for_log("n1", "Cannot export all spans")


async def stop_after_a_span(fleet, endpoint):
    cluster = JetStreamCluster(fleet, 1).start(more=f'fleet {{ otlp {{ endpoint: "{endpoint}" }} }}')
    await cluster.seed()
    async with cluster.client() as js:
        await js.publish("ORDERS.new", b"", traceparent(1))
    # The answer passes through the link on which the monitor gets the trace.
    await get(server := fleet["n1"], "/varz")
    server.signal(signal.SIGTERM)
    await trio.to_thread.run_sync(server.wait_exit)
    return server.log_text()


async def test_clean_stop_sends_the_last_spans_to_the_path_of_the_endpoint(fleet, receiver):
    receiver.path = "/tenant/spans"
    log = await stop_after_a_span(fleet, receiver.url + receiver.path)
    assert receiver.find(1) and "Cannot export" not in log


async def test_stop_does_not_wait_for_a_silent_collector(fleet):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        log = await stop_after_a_span(fleet, f"http://127.0.0.1:{silent.getsockname()[1]}")
    assert "has not taken the last spans within 1 s" in log and "did not stop in time" not in log
