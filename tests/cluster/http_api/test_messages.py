"""Publishes, requests, event streams and consumers over HTTP."""

import socket
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from tests.kit.eventually import eventually_blocking
from tests.kit.http_api import ApiClient, only_messages, problem_type


def test_publish_returns_the_ack_and_stores_an_id_once(api):
    api.create_stream("ORDERS", max_msgs=2, discard="new", max_msg_size=1000)
    first, again = (api.post("subjects/ORDERS.a", content=b"\xff\0", headers={"Idempotency-Key": "1"}) for _ in "12")
    assert (first.status_code, first.json()) == (200, {"stream": "ORDERS", "seq": 1})
    assert again.json() == {"stream": "ORDERS", "seq": 1, "duplicate": True}
    assert problem_type(api.post("subjects/ORDERS.a", content=bytes(2000))) == "413 too-large"
    assert problem_type(api.post("subjects/ORDERS.a", content=bytes(2 << 20))) == "413 too-large"
    assert problem_type(api.post("subjects/ORDERS.*")) == "400 invalid"
    assert problem_type(api.post("subjects/ORDERS.a%0A")) == "400 invalid"
    assert problem_type(api.post(f"subjects/ORDERS.{'a' * 5000}")) == "400 invalid"
    assert api.post("subjects/ORDERS.a").json()["seq"] == 2
    assert problem_type(api.post("subjects/ORDERS.a")) == "507 storage-full"
    assert api.get("streams/ORDERS/messages/1").content == b"\xff\0"
    assert api.delete("streams/ORDERS/messages/1").status_code == 204
    for response in api.get("streams/ORDERS/messages/1"), api.delete("streams/ORDERS/messages/1"):
        assert problem_type(response) == "404 not-found"


def test_default_succeeds_only_with_an_ack(api):
    """A subscriber proves nothing, because the subject's stream may be behind a leafnode that is down."""
    api.create_stream("GONE")
    api.jetstream("STREAM.DELETE.GONE")
    api.create_stream("QUIET", no_ack=True)
    for subject, refusal in ("core.a", "404 not-found"), ("GONE.a", "404 not-found"), ("QUIET.a", "409 conflict"):
        assert problem_type(api.post(f"subjects/{subject}")) == refusal
        with api.events(f"subjects/{subject}?limit=1") as events:
            refused = api.post(f"subjects/{subject}", content=b"unpublished")
            assert problem_type(refused) == refusal and "ack=never" in refused.json()["detail"]
            assert api.post(f"subjects/{subject}?ack=never", content=b"\xff").status_code == 202
            [event] = events
        assert event.data == {"subject": subject, "headers": {}, "data": "/w==", "encoding": "base64"}
    api.create_stream("core")
    assert api.post("subjects/core.a").json()["seq"] == 1


def test_demanded_ack_without_a_stream_is_not_found(api):
    assert problem_type(api.post("subjects/LATER.a?ack=always")) == "404 not-found"
    api.create_stream("LATER")
    assert api.post("subjects/LATER.a?ack=always").json() == {"stream": "LATER", "seq": 1}


def test_ack_comes_through_a_mapping_and_an_import(api, server):
    api.create_stream("MAPPED")
    api.create_stream("IMPORTED")
    assert api.post("subjects/alias.a").json()["stream"] == "MAPPED"
    with ApiClient(server, "plain") as plain:
        assert plain.post("subjects/IMPORTED.a").json()["stream"] == "IMPORTED"
        assert problem_type(plain.post("subjects/elsewhere")) == "404 not-found"
    assert (
        api.get("streams/IMPORTED/messages/1").headers["Nats-Header-Natsfleet-Publisher"] == "account=PLAIN&user=plain"
    )


def test_user_without_an_inbox_gets_no_success_for_an_unconfirmed_message(api, server):
    api.create_stream("HOOKS")
    with ApiClient(server, "hook") as hook:
        assert problem_type(hook.post("subjects/hooks.a")) == "503 unavailable"
        assert problem_type(hook.post("subjects/HOOKS.a")) == "403 denied"
        assert hook.post("subjects/HOOKS.a?ack=never").status_code == 202
    assert api.post("subjects/HOOKS.a").json()["seq"] == 2


def test_refusal_reaches_only_its_own_request(api, server):
    api.create_stream("OWN")
    with ApiClient(server, "own", headers={"Nats-Inbox-Prefix": "_INBOX_own"}) as own, ThreadPoolExecutor(8) as pool:
        statuses = pool.map(
            lambda path: own.post(f"subjects/{path}").status_code, ["OWN.a", "own.denied?ack=always"] * 30
        )
        assert list(statuses) == [200, 403] * 30
    assert api.count_messages("OWN") == 30


def test_rate_limit_refuses_with_429(server):
    with ApiClient(server, "slow") as slow:
        responses = [slow.post("subjects/limited?ack=never") for _ in range(10)]
    assert {each.status_code for each in responses} == {202, 429}


def test_headers_pass_by_one_rule_and_forge_nothing(api):
    api.create_stream("HEADERS", allow_msg_ttl=True)
    sent = [("Nats-Header-myName", "a"), ("Nats-Header-myName", "b"), ("nats-header-nats-ttl", "1h"), ("X-Other", "c")]
    api.post("subjects/HEADERS.a", content=b"<script>", headers=[*sent, ("Nats-Header-Content-Type", "text/html")])
    with api.events("streams/HEADERS/messages?limit=1") as events:
        [event] = only_messages(events)
    assert event.data["headers"] == {"myName": ["a", "b"], "Nats-TTL": ["1h"], "Content-Type": ["text/html"]}
    headers = api.get("streams/HEADERS/messages/1").headers
    assert headers.get_list("Nats-Header-myName") == ["a", "b"]
    assert (headers["Content-Type"], headers["X-Content-Type-Options"]) == ("application/octet-stream", "nosniff")
    for name in "Natsfleet-Publisher", "nats-request-info", "Nats-Sequence":
        assert problem_type(api.post("subjects/HEADERS.a", headers={f"Nats-Header-{name}": "1"})) == "400 invalid"


@pytest.mark.parametrize(
    ("headers", "status"),
    [({}, 200), ({"Nats-Service-Error-Code": "400"}, 422), ({"Nats-Service-Error-Code": "500"}, 502)],
)
def test_request_returns_the_reply_or_its_error(api, headers, status):
    with api.events("subjects/service?limit=1") as events, ThreadPoolExecutor() as pool:
        asking = pool.submit(api.post, "requests/service", content=b"question")
        [event] = events
        fields = {f"Nats-Header-{name}": value for name, value in headers.items()}
        api.post(f"subjects/{event.data['reply']}?ack=never", content=b"answer", headers=fields)
        assert (event.data["data"], asking.result().status_code) == ("question", status)
        assert b"answer" in asking.result().content
    if status == 502:
        assert asking.result().json()["outcome"] == "unknown", "the service may have done a part of its work"


def test_unknown_outcome_is_told_apart_from_a_failure(api):
    with api.events("subjects/silent"):
        unanswered = api.post("requests/silent?timeout=0.05")
    assert (problem_type(unanswered), unanswered.json()["outcome"]) == ("504 outcome-unknown", "unknown")
    unheard = api.post("requests/nobody")
    assert (problem_type(unheard), unheard.json()["outcome"]) == ("404 no-responders", "failed")


def test_event_stream_resumes_after_its_last_id(api):
    api.create_stream("LOG")
    api.post("subjects/LOG.old")
    with api.events("streams/LOG/messages?start=new") as events:
        position = next(events).id
    for number in range(6):
        api.post(f"subjects/LOG.{number % 2}", content=bytes(1 << 20) if number == 2 else b"")
    with api.events("streams/LOG/messages?start=new&subject=LOG.0", headers={"Last-Event-ID": position}) as events:
        assert [event.seq for event in islice(only_messages(events), 3)] == [2, 4, 6]
        assert next(events).name == "caught-up"
        api.post("subjects/LOG.0")
        assert next(events).seq == 8
    eventually_blocking(lambda: not api.jetstream("CONSUMER.NAMES.LOG")["consumers"])
    assert problem_type(api.get("streams/NONE/messages")) == "404 not-found"


def test_consumer_is_fetched_from_and_answered(api):
    api.create_stream("JOBS")
    api.create_consumer("JOBS", "C")
    path = "streams/JOBS/consumers/C"

    def fetch(query=""):
        return api.post(f"{path}/fetch?batch=10&{query}").json()["messages"]

    assert fetch("wait=0") == []
    with ThreadPoolExecutor() as pool:
        polling = pool.submit(fetch, "wait=50")
        eventually_blocking(lambda: api.jetstream("CONSUMER.INFO.JOBS.C")["num_waiting"], poll_s=0.01)
        api.post("subjects/JOBS.a", content=b"job")
        [job] = polling.result()
    assert api.jetstream("CONSUMER.INFO.JOBS.C")["num_waiting"] == 0
    assert api.post(f"{path}/progress/{job['token']}").status_code == 204
    delayed_s = time.monotonic()
    assert api.post(f"{path}/nak/{job['token']}?delay=0.2").status_code == 204
    [job] = fetch()
    assert (job["data"], job["deliveries"]) == ("job", 2) and time.monotonic() - delayed_s >= 0.2
    assert problem_type(api.post(f"streams/JOBS/consumers/OTHER/ack/{job['token']}")) == "400 invalid"
    assert api.post(f"{path}/ack/{job['token']}").status_code == 204
    api.post("subjects/JOBS.a")
    assert api.post(f"{path}/term/{fetch()[0]['token']}?reason=bad").status_code == 204
    assert api.jetstream("CONSUMER.INFO.JOBS.C")["num_ack_pending"] == 0
    assert problem_type(api.post("streams/JOBS/consumers/NONE/fetch")) == "404 not-found"


def exchange(server, data):
    with socket.create_connection(("127.0.0.1", server.port("http_api")), timeout=30) as link:
        link.sendall(data)
        return link.makefile("rb").read()


def test_upgrade_and_pipelining_lose_no_body(api, server):
    api.create_stream("RAW")
    head = b"POST /v1/subjects/RAW.a HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic %b\r\n" % b64encode(b"app:app")
    upgrading = head + b"Connection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 3\r\n\r\none"
    chunked = head + b"Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nt\r\n2\r\nwo\r\n0\r\n\r\n"
    assert exchange(server, upgrading + chunked).count(b"HTTP/1.1 200") == 2
    assert [api.get(f"streams/RAW/messages/{seq}").content for seq in (1, 2)] == [b"one", b"two"]
    old = head.replace(b"POST /v1/subjects/RAW.a HTTP/1.1", b"GET /v1/streams/RAW/messages?limit=1 HTTP/1.0")
    assert exchange(server, old + b"\r\n").partition(b"\r\n\r\n")[2].startswith(b"id: 1-")
    assert exchange(server, b"nonsense\r\n\r\n").startswith(b"HTTP/1.1 400")
    assert exchange(server, (head + b"Long: ").ljust((128 << 10) + 1, b"a")).startswith(b"HTTP/1.1 431")
