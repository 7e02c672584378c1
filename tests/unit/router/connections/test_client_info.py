"""Client info shared with imported services."""

from __future__ import annotations

from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import ConnectionType, ListenerKind
from natsfleet.router.connections.client_details import encode_client_info
from natsfleet.router.connections.metadata import PendingClient


def test_empty_fields_are_omitted() -> None:
    client = PendingClient(
        cid=5,
        listener=ListenerKind.CLIENT,
        connection_type=ConnectionType.STANDARD,
        ip="127.0.0.1",
        port=1,
        nonce=b"",
        started_ns=1_000_000_000,
        connect_options=ConnectOptions(lang="x", name='a"b'),
    )
    assert encode_client_info(client, user="u", server_name="N") == (
        b'"start":"1970-01-01T00:00:01Z","host":"127.0.0.1","id":5,',
        b',"user":"u","name":"a\\"b","lang":"x"',
        b',"server":"N","kind":"Client","client_type":"nats"',
    )
    assert encode_client_info(client, user="", server_name="N")[1] == b',"name":"a\\"b","lang":"x"'
