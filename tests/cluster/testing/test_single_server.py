"""What a single server takes from the test's process and configuration."""

import json
import signal
import socket

from natsfleet.testing import node, run_server

MQTT_CONNECT = b"\x10\x12\x00\x04MQTT\x04\x02\x00\x00\x00\x06sensor"
MQTT_ACCEPTED = b"\x20\x02\x00\x00"


def test_file_is_included_by_its_absolute_path(tmp_path):
    (tmp_path / "main.conf").write_text("include limits.conf\n")
    (tmp_path / "limits.conf").write_text("max_payload: 1KB\n")
    with (
        run_server(config=f'include "{tmp_path}/main.conf"', jetstream=False) as server,
        socket.create_connection(("127.0.0.1", server.port())) as client,
        client.makefile("rb") as lines,
    ):
        assert json.loads(lines.readline().removeprefix(b"INFO "))["max_payload"] == 1024


def test_signal_that_the_test_blocks_reaches_the_server(monkeypatch):
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    try:
        with run_server(jetstream=False) as server:
            monkeypatch.setattr(node, "TIMEOUT_S", 10.0)
            server.stop()
            assert "Server Exiting" in server.logs()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous)


def test_mqtt_client_is_cut_by_its_id():
    with (
        run_server(config='mqtt { listen: "127.0.0.1:-1" }') as server,
        socket.create_connection(("127.0.0.1", server.port("mqtt")), timeout=30) as client,
        client.makefile("rb") as packets,
    ):
        client.sendall(MQTT_CONNECT)
        assert packets.read(len(MQTT_ACCEPTED)) == MQTT_ACCEPTED
        assert server.cut_connections("sensor") == 1
        assert packets.read() == b""
