"""Subjects and payloads of `$SYS` events."""

from __future__ import annotations

from natsfleet.shared.system.events import (
    Disconnection,
    EventClient,
    account_subjects,
    connect_event,
    disconnect_event,
    server_subjects,
)

CLIENT = EventClient(cid=7, ip="::1", started_ns=1_000_000_000, account="A", account_name="A", client_type="nats")


def test_account_subjects() -> None:
    subjects = account_subjects("A")
    assert (subjects.connect, subjects.disconnect) == (b"$SYS.ACCOUNT.A.CONNECT", b"$SYS.ACCOUNT.A.DISCONNECT")
    assert subjects.conns == (b"$SYS.SERVER.ACCOUNT.A.CONNS", b"$SYS.ACCOUNT.A.SERVER.CONNS")
    assert subjects.leafnode_connect == b"$SYS.ACCOUNT.A.LEAFNODE.CONNECT"


def test_server_subjects() -> None:
    subjects = server_subjects("N1")
    assert subjects.statsz == b"$SYS.SERVER.N1.STATSZ" and subjects.shutdown == b"$SYS.SERVER.N1.SHUTDOWN"
    assert subjects.lame_duck == b"$SYS.SERVER.N1.LAMEDUCK" and subjects.auth_error == b"$SYS.SERVER.N1.CLIENT.AUTH.ERR"


def test_empty_client_fields_are_omitted() -> None:
    assert CLIENT.to_json() == {
        "start": "1970-01-01T00:00:01Z",
        "host": "::1",
        "id": 7,
        "acc": "A",
        "name_tag": "A",
        "kind": "Client",
        "client_type": "nats",
    }


def test_client_field_order() -> None:
    client = EventClient(
        cid=7,
        ip="1",
        started_ns=1,
        account="A",
        account_name="A",
        user="u",
        name="n",
        lang="l",
        version="v",
        rtt_ns=5,
        issuer="A",
        client_type="websocket",
    )
    assert list(client.to_json(stopped_ns=9)) == [
        "start",
        "host",
        "id",
        "acc",
        "user",
        "name",
        "lang",
        "ver",
        "rtt",
        "stop",
        "issuer_key",
        "name_tag",
        "kind",
        "client_type",
    ]


def test_connect_and_disconnect_events() -> None:
    connected = connect_event(CLIENT, event_id="x", now_ns=2_000_000_000, server={"name": "s"})
    assert list(connected) == ["type", "id", "timestamp", "server", "client"]
    assert connected["timestamp"] == "1970-01-01T00:00:02Z"
    disconnection = Disconnection(
        client=CLIENT, stopped_ns=3_000_000_000, sent=(1, 2), received=(3, 4), reason="Client Closed"
    )
    disconnected = disconnect_event(disconnection, event_id="y", server={"name": "s"})
    assert list(disconnected) == ["type", "id", "timestamp", "server", "client", "sent", "received", "reason"]
    assert disconnected["timestamp"] == disconnected["client"]["stop"] == "1970-01-01T00:00:03Z"
    assert (disconnected["sent"], disconnected["received"]) == ({"msgs": 1, "bytes": 2}, {"msgs": 3, "bytes": 4})
