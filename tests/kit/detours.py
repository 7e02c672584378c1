"""Every way in which a client names a subject that a server or another client then publishes to."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import NamedTuple

from natsfleet.jetstream_node.api.serving.endpoint_table import ENDPOINTS
from tests.kit.jetstream import header_block
from tests.kit.raw_mqtt import field

API = "$JS.API"
MQTT_RESPONSE_TOPIC, MQTT_CORRELATION_DATA, MQTT_USER_PROPERTY = b"\x08", b"\x09", b"\x26"


class Attempt(NamedTuple):
    subject: str
    payload: bytes = b""
    reply: str = ""
    headers: tuple[str, ...] = ()

    def encode(self, verb: str = "PUB") -> bytes:
        """Return the frame of a client, or with the verb `LMSG` that of a leafnode."""
        block = header_block(*self.headers) if self.headers else b""
        if block:
            verb = "HPUB" if verb == "PUB" else "HMSG"
        sizes = [len(block)] if block else []
        words = [verb, self.subject, self.reply, *sizes, len(block) + len(self.payload)]
        return " ".join(str(word) for word in words if word != "").encode() + b"\r\n" + block + self.payload + b"\r\n"

    def mqtt_properties(self, *, correlation: bytes = b"") -> bytes:
        properties = b""
        if self.reply:
            properties += MQTT_RESPONSE_TOPIC + field(self.reply.replace(".", "/"))
        if self.reply and correlation:
            properties += MQTT_CORRELATION_DATA + field(correlation)
        for header in self.headers:
            name, _, value = header.partition(": ")
            properties += MQTT_USER_PROPERTY + field(name) + field(value)
        return properties


class Detour(NamedTuple):
    """`build` takes the target and a unique name. It returns the message without its subject."""

    permission: str
    build: Callable[[str, str], dict]
    arrives: bool = True
    """Whether a permitted target gets a message."""

    def attempt(self, target: str, name: str, *, api: str = API) -> Attempt:
        subject = self.permission.replace(API, api).replace("*", name)
        return Attempt(subject, **self.build(target, name))


def _reply(payload=b""):
    return lambda target, _name: {"payload": payload, "reply": target}


def _body(build):
    return lambda target, name: {"payload": json.dumps(build(target, name)).encode()}


def _consumer(key):
    return _body(lambda target, name: {"stream_name": "JOBS", "config": {"durable_name": name, key: target}})


def _republishing_mirror(target, name):
    return {"name": name, "mirror": {"name": "JOBS"}, "republish": {"src": "jobs.seed", "dest": target}}


def _external_source(key):
    def build(target, name):
        external = {"api": "$JS.hub.API", "deliver": "elsewhere", key: target}
        return {"name": name, "sources": [{"name": "JOBS", "external": external}]}

    return _body(build)


def _header(template):
    return lambda target, _name: {"headers": tuple(line.format(target) for line in template.split(";"))}


def _list_failing_requests():
    """Each call of the API names a stream that does not exist, and its error goes to the reply subject."""
    for endpoint in ENDPOINTS:
        subject = endpoint.pattern.replace("*", "NONE").replace(">", "NONE")
        yield Detour(f"{API}.{subject}", _reply(), arrives=False)


DETOURS = (
    Detour("services.echo", _reply()),
    Detour("jobs.in", _reply(b"{}")),
    # A stream of another account imports this subject, and acknowledges the message there.
    Detour("feed.in", _reply(), arrives=False),
    Detour(f"{API}.DIRECT.GET.JOBS", _reply(b'{"seq": 1}')),
    Detour(f"{API}.CONSUMER.MSG.NEXT.JOBS.puller", _reply(b'{"batch": 1, "no_wait": true}'), arrives=False),
    Detour(f"{API}.CONSUMER.CREATE.JOBS.*", _consumer("deliver_subject")),
    Detour(f"{API}.CONSUMER.DURABLE.CREATE.JOBS.*", _consumer("deliver_subject")),
    Detour(f"{API}.STREAM.SNAPSHOT.JOBS", _body(lambda target, _name: {"deliver_subject": target}), arrives=False),
    Detour(f"{API}.STREAM.CREATE.*", _body(_republishing_mirror)),
    Detour(f"{API}.STREAM.CREATE.*", _external_source("deliver"), arrives=False),
    Detour(f"{API}.STREAM.CREATE.*", _external_source("api"), arrives=False),
    Detour("jobs.in", _header("Nats-Schedule: @at 2020-01-01T00:00:00Z;Nats-Schedule-Target: {}"), arrives=False),
    Detour("jobs.in", _header("Nats-Scheduler: {};Nats-Schedule-Next: purge"), arrives=False),
    Detour("jobs.in", _header("Nats-Rollup: all"), arrives=False),
    Detour("services.echo", _header("Nats-Trace-Dest: {}"), arrives=False),
    Detour("services.echo", _header("Nats-Consumer-Stalled: {}"), arrives=False),
    *_list_failing_requests(),
)
PERMISSIONS = tuple(dict.fromkeys(detour.permission for detour in DETOURS))
