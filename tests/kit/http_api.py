"""A blocking client of the HTTP API."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import httpx

from tests.kit.servers import Server

LISTENER = 'fleet { http_api { listen: "127.0.0.1:-1" } }\n'
TIMEOUT_S = 60


class Event(NamedTuple):
    """A server-sent event. `data` is None if it only moves the position."""

    name: str
    id: str
    data: Any

    @property
    def seq(self) -> int:
        return int(self.id.partition("-")[0])


def parse_events(lines: Iterator[str]) -> Iterator[Event]:
    fields: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(": ")
        if value:
            fields[name] = value
        elif fields and not line:
            yield Event(fields.get("event", "message"), fields.get("id", ""), json.loads(fields.get("data", "null")))
            fields = {}


def only_messages(events: Iterator[Event]) -> Iterator[Event]:
    for event in events:
        assert event.name != "problem", event
        if event.name == "message" and event.data is not None:
            yield event


def problem_type(response: httpx.Response) -> str:
    """Return the status and the type of a problem, such as `404 not-found`."""
    assert response.headers.get("content-type") == "application/problem+json", (response.status_code, response.text)
    return f"{response.status_code} {response.json()['type'].rpartition(':')[2]}"


class ApiClient(httpx.Client):
    """Logs in as a user whose password is its name, unless `user` is empty. Paths start below `/v1`."""

    def __init__(self, server: Server, user: str = "app", *, scheme: str = "http", **options: Any) -> None:
        url = f"{scheme}://127.0.0.1:{server.port('http_api')}/v1/"
        options.setdefault("verify", False)
        super().__init__(
            base_url=url, auth=(user, user) if user else None, trust_env=False, timeout=TIMEOUT_S, **options
        )

    def jetstream(self, endpoint: str, **body: Any) -> dict[str, Any]:
        response = self.post(f"requests/$JS.API.{endpoint}", content=json.dumps(body) if body else b"")
        assert response.status_code == 200 and "error" not in response.json(), response.text
        return response.json()

    def create_stream(self, name: str, **config: Any) -> None:
        self.jetstream(f"STREAM.CREATE.{name}", **{"name": name, "subjects": [f"{name}.>"], **config})

    def create_bucket(self, name: str, **config: Any) -> None:
        defaults = {"max_msgs_per_subject": 5, "allow_direct": True, "allow_rollup_hdrs": True, "discard": "new"}
        self.create_stream(f"KV_{name}", subjects=[f"$KV.{name}.>"], **defaults | config)

    def create_object_store(self, name: str, **config: Any) -> None:
        subjects = [f"$O.{name}.C.>", f"$O.{name}.M.>"]
        self.create_stream(
            f"OBJ_{name}", subjects=subjects, allow_direct=True, allow_rollup_hdrs=True, discard="new", **config
        )

    def create_consumer(self, stream: str, name: str, **config: Any) -> None:
        config = {"durable_name": name, "ack_policy": "explicit", **config}
        self.jetstream(f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config)

    def count_messages(self, stream: str) -> int:
        return self.jetstream(f"STREAM.INFO.{stream}")["state"]["messages"]

    @contextmanager
    def events(self, path: str, **options: Any) -> Iterator[Iterator[Event]]:
        with self.stream("GET", path, **options) as response:
            assert response.status_code == 200, response.read()
            yield parse_events(response.iter_lines())
