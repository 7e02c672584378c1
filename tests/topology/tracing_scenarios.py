"""Scenarios for message traces and API audit advisories. Each must work at every site."""

from __future__ import annotations

import json
from contextlib import suppress

from tests.kit.eventually import eventually
from tests.topology.sites import WAIT_S

TRACE_ONLY = {"Nats-Trace-Only": "true"}


def steps(events, kind):
    return [step for event in events.values() for step in event["events"] if step["type"] == kind]


async def collect(inbox, *, within_s=WAIT_S):
    """Return the events of one trace by hop. Like `nats trace`, expect one event for each hop that a server names."""
    events = {}
    while events.keys() != {step.get("hop", "") for step in steps(events, "eg")} | {""}:
        event = json.loads((await inbox.next_msg(within_s)).data)
        (hop,) = event["request"]["header"].get("Nats-Trace-Hop", [""])
        assert hop not in events
        assert event.get("hops", 0) == sum("hop" in step for step in event["events"])
        events[hop] = event
    return events


async def trace(connection, inbox, subject, headers, *, payload=b"traced", within_s=WAIT_S):
    await connection.publish(subject, payload, headers={"Nats-Trace-Dest": inbox.subject, **headers})
    return await collect(inbox, within_s=within_s)


async def probe(connection, subject, is_complete):
    """Repeat a trace-only message until interest has propagated both ways. Return the inbox and the events."""
    prefix = connection.new_inbox()
    # The interest in every attempt's inbox has propagated once this has.
    await connection.subscribe(f"{prefix}.>")

    async def attempt():
        inbox = await connection.subscribe(f"{prefix}.{connection.new_inbox()}")
        with suppress(TimeoutError):
            events = await trace(connection, inbox, subject, TRACE_ONLY, within_s=3)
            return is_complete(events) and (inbox, events)

    return await eventually(attempt, within_s=WAIT_S)


async def message_trace(session):
    await session.stream()
    stored = {"type": "js", "stream": session.name, "subject": session.subject}

    def reaches_stream(events):
        return [step.items() >= stored.items() for step in steps(events, "js")] == [True]

    inbox, events = await probe(session.nc, session.subject, reaches_stream)
    assert len({event["server"]["id"] for event in events.values()}) == len(events)
    rejected = await trace(session.nc, inbox, session.subject, {"Nats-Expected-Stream": "another"})
    assert [step["error"] for step in steps(rejected, "js")] == ["expected stream does not match"]
    assert reaches_stream(await trace(session.nc, inbox, session.subject, {}, payload=b"kept"))
    assert await session.stored(session.name, 1) == [b"kept"]
    assert (await session.js.get_msg(session.name, 1)).headers["Nats-Trace-Dest"] == "trace disabled"


async def api_audit(session):
    advisories = await session.nc.subscribe("$JS.EVENT.ADVISORY.API")
    forged = dict.fromkeys(("Nats-Request-Info", "Natsfleet-Requester"), '{"acc":"APP","user":"forged"}')
    request = json.dumps({"subject": session.subject})

    async def audited():
        with suppress(TimeoutError):
            await session.nc.request(f"{session.site.api}.STREAM.NAMES", request.encode(), 3, headers=forged)
            while (advisory := json.loads((await advisories.next_msg(3)).data)).get("request") != request:
                pass
            return advisory["client"]

    client = await eventually(audited, within_s=WAIT_S)
    assert client["server"]
    if session.site.login.get("user") == "guest":
        assert (client["acc"], client["svc"]) == ("GUEST", "APP")
        assert not client.keys() & {"user", "host", "id"}
    elif session.site.kv != "$KV":
        assert (client["kind"], client["acc"], client["user"]) == ("Leafnode", "APP", "app")
    else:
        assert (client["kind"], client["id"], client["lang"]) == ("Client", session.nc.client_id, "python3")
        assert client["user"] == "app" or client["issuer_key"] == client["acc"]


TRACING_SCENARIOS = [message_trace, api_audit]
