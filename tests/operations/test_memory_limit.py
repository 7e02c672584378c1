"""With the default limits, a container's memory streams are refused as full before the kernel has to kill a role."""

import itertools
import json
import re
import select
import socket
from contextlib import ExitStack, closing
from functools import partial

import pytest

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually_blocking
from tests.operations.compose_project import compose_config, config_of

MIB = 1 << 20
BATCH_BYTES = 2 * MIB
REFUSE = b"NATS/1.0\r\nNats-Expected-Stream: OTHER\r\n\r\n"
"""A message with these headers shows whether there is room for it, without being stored."""
BATCHES_IN_FLIGHT = 32
INSUFFICIENT_RESOURCES, WRONG_STREAM, TOO_MANY_REQUESTS, UNAVAILABLE = 10023, 10060, 10167, 10008


class Client:
    def __init__(self):
        self.socket = socket.create_connection(("127.0.0.1", 4222), timeout=120)
        self._inbox, self._numbers, self._received = b"reply.%d" % self.socket.getsockname()[1], itertools.count(), b""
        self.socket.sendall(b'CONNECT {"verbose":false,"headers":true}\r\nSUB %s.* 1\r\n' % self._inbox)

    def request(self, subject, payload=b"", headers=b"NATS/1.0\r\n\r\n", *, within_s=60):
        """Return the response, or None if the server is silent for `within_s`."""
        reply, sizes = b"%s.%d" % (self._inbox, next(self._numbers)), (len(headers), len(headers) + len(payload))
        self.socket.sendall(b"HPUB %s %s %d %d\r\n%s%s\r\n" % (subject, reply, *sizes, headers, payload))
        while not (found := re.search(rb"(?ms)^H?MSG %s .*?^(\{[^\r]*)\r\n" % re.escape(reply), self._received)):
            if not select.select([self.socket], [], [], within_s)[0]:
                return None
            data = self.socket.recv(1 << 16)
            assert data, "the server closed the connection"
            self.socket.sendall(b"PONG\r\n" * data.count(b"PING\r\n"))
            self._received += data
        self._received = self._received[found.end() :]
        return json.loads(found[1])

    def close(self):
        self.socket.close()


def of_size(size):
    message = b"PUB s.a %d\r\n%s\r\n" % (size, b"x" * size)
    return itertools.repeat(message * max(BATCH_BYTES // len(message), 1))


def numbered(template):
    numbers = itertools.count(10**8)
    return iter(lambda: b"".join(template % next(numbers) for _ in range(50_000)), None)


LOADS = {
    "empty": lambda: of_size(0),
    "128 B": lambda: of_size(128),
    "a subject each": lambda: numbered(b"PUB s.%d 0\r\n\r\n"),
    "4 KiB": lambda: of_size(4096),
    "an ID each": lambda: numbered(b"HPUB s.a 36 36\r\nNATS/1.0\r\nNats-Msg-Id: %d\r\n\r\n\r\n"),
    "1 MiB": lambda: of_size(MIB),
}


def stall_ten_subscribers(publisher, stack, *, total_bytes):
    """Each subscriber has its own subject and reads nothing, so together they take all outbound buffers."""
    for number in range(10):
        subscriber = stack.enter_context(closing(Client()))
        subscriber.socket.sendall(b"SUB stalled.%d 2\r\n" % number)
        subscriber.request(b"$JS.API.INFO")
    batch = b"".join(b"PUB stalled.%d 65536\r\n%s\r\n" % (number, bytes(65536)) for number in range(10))
    for _ in range(total_bytes // len(batch)):
        publisher.socket.sendall(batch)


def try_create(client, stream):
    """Return False while the node is low on memory."""
    error = client.request(b"$JS.API.STREAM.CREATE.S", json.dumps(stream).encode()).get("error")
    assert error is None or "low on memory" in error["description"], error
    return error is None


def fill(client, batches):
    """Publish without waiting for acks, until a message is refused. Return the error."""
    while True:
        for batch in itertools.islice(batches, BATCHES_IN_FLIGHT):
            client.socket.sendall(batch)
        # A leader that steps down, as when the disk stalls, does not answer the publishes that it has not committed.
        probe = partial(client.request, b"s.probe", bytes(MIB - len(REFUSE)), REFUSE, within_s=10)
        error = eventually_blocking(probe, what="an answer to a publish")["error"]
        if error["err_code"] not in (WRONG_STREAM, TOO_MANY_REQUESTS, UNAVAILABLE):
            return error


@pytest.mark.parametrize(("limit_mib", "replicas"), [(256, 1), (256, 3), *[(2048, 1)] * is_long_run()])
def test_memory_streams_are_full_before_the_container(project, limit_mib, replicas):
    single = {"image": "natsfleet", "command": "-js -m 8222", "ports": ["127.0.0.1:4222:4222"]}
    config = config_of(project.folder, n1=single) if replicas == 1 else compose_config()
    nodes = ["n1", "n2", "n3"][:replicas]
    for node in nodes:
        config["services"][node] |= dict.fromkeys(("mem_limit", "memswap_limit"), str(limit_mib * MIB))
    project.up(config)
    stream = {"name": "S", "subjects": ["s.*"], "storage": "memory", "num_replicas": replicas}
    for name, load in LOADS.items():
        with ExitStack() as stack:
            client = stack.enter_context(closing(Client()))
            eventually_blocking(partial(try_create, client, stream), what="the memory of the last load to be free")
            stall_ten_subscribers(client, stack, total_bytes=limit_mib * MIB // 5)
            error = fill(client, load())
            stall_ten_subscribers(client, stack, total_bytes=limit_mib * MIB // 2)
            assert not any(project.containers[node].was_out_of_memory() for node in nodes), name
            state = client.request(b"$JS.API.STREAM.INFO.S")["state"]
            print(f"{name}: {state['messages']} messages, {state['bytes'] // MIB} MiB")
            assert error["err_code"] == INSUFFICIENT_RESOURCES
            assert state["bytes"] > limit_mib * MIB // (50 if "each" in name else 16)
            assert client.request(b"$JS.API.STREAM.DELETE.S")["success"]
    assert any("memory streams are full" in project.containers[node].logs() for node in nodes)
