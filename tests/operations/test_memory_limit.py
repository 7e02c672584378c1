"""With the default limits, a container's memory streams are refused as full before the kernel has to kill a role."""

import itertools
import json
import os
import socket
from contextlib import ExitStack, closing

import pytest

from tests.operations.compose_project import config_of

MIB = 1 << 20
BATCH_BYTES = 2 * MIB
REFUSE = b"NATS/1.0\r\nNats-Expected-Stream: OTHER\r\n\r\n"
"""A message with these headers shows whether there is room for it, without being stored."""
LIMITS_MIB = (256, 2048) if "FAULT_CYCLES" in os.environ else (256,)


class Client:
    def __init__(self):
        self.socket = socket.create_connection(("127.0.0.1", 4222), timeout=60)
        self._lines = self.socket.makefile("rb")
        self._inbox = b"reply.%d" % self.socket.getsockname()[1]
        self.socket.sendall(b'CONNECT {"verbose":false,"headers":true}\r\nSUB %s 1\r\n' % self._inbox)

    def request(self, subject, payload=b"", headers=b"NATS/1.0\r\n\r\n"):
        sizes = len(headers), len(headers) + len(payload)
        self.socket.sendall(b"HPUB %s %s %d %d\r\n%s%s\r\n" % (subject, self._inbox, *sizes, headers, payload))
        while not (line := self._lines.readline()).startswith(b"{"):
            assert line, "the server closed the connection"
            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
        return json.loads(line)

    def close(self):
        self._lines.close()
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


@pytest.mark.parametrize("limit_mib", LIMITS_MIB)
def test_memory_streams_are_full_before_the_container(project, limit_mib):
    service = {"image": "natsfleet", "command": "-js -m 8222", "ports": ["127.0.0.1:4222:4222"]}
    project.up(config_of(project.folder, n1=service | {"mem_limit": f"{limit_mib}m", "memswap_limit": f"{limit_mib}m"}))
    container, config = project.containers["n1"], {"name": "S", "subjects": ["s.*"], "storage": "memory"}
    for name, load in LOADS.items():
        with ExitStack() as stack:
            client = stack.enter_context(closing(Client()))
            assert "error" not in client.request(b"$JS.API.STREAM.CREATE.S", json.dumps(config).encode())
            stall_ten_subscribers(client, stack, total_bytes=limit_mib * MIB // 5)
            for batch in load():
                client.socket.sendall(batch)
                if (error := client.request(b"s.probe", bytes(MIB - len(REFUSE)), REFUSE)["error"])[
                    "err_code"
                ] != 10060:
                    break
            stall_ten_subscribers(client, stack, total_bytes=limit_mib * MIB // 2)
            state = client.request(b"$JS.API.STREAM.INFO.S")["state"]
            print(f"{name}: {state['messages']} messages, {state['bytes'] // MIB} MiB")
            assert (error["err_code"], container.was_out_of_memory()) == (10023, False), container.logs()
            assert state["bytes"] > limit_mib * MIB // (50 if "each" in name else 16)
            assert client.request(b"$JS.API.STREAM.DELETE.S")["success"]
    assert "memory streams are full" in container.logs()
