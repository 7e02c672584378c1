"""Changes that a permitted message could cause later: by its headers, by its acks, or while a stream is away."""

from __future__ import annotations

import base64
import json
import os
import signal
from contextlib import asynccontextmanager
from functools import partial

import pytest

from tests.kit.detours import API, Attempt
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.raw_client import raw_client

PULL = f"{API}.CONSUMER.MSG.NEXT.JOBS.worker"


@asynccontextmanager
async def admin_and_guest(fleet, *permissions):
    guest = f"{{ user: guest, password: guest, permissions {{ publish: {json.dumps(permissions)} }} }}"
    users = f"authorization {{ users: [{{ user: admin, password: admin }}, {guest}] }}"
    fleet.start("n1", fleet.jetstream("n1") + users)
    async with jetstream_client(fleet["n1"], "admin") as admin, raw_client(fleet["n1"]) as client:
        await client.connect(headers=True, **{"user": "guest", "pass": "guest"})
        yield admin, client


async def find_error(client, line):
    """Send a message, and return the text of its refusal, or nothing."""
    await client.send(line + b"PING\r\n")
    error = b""
    while (item := await client.next_item()) != b"PONG\r\n":
        if item.startswith(b"-ERR"):
            error = item
    return error.decode()


def request(subject, reply, payload=b""):
    return Attempt(subject, payload, reply=reply).encode()


async def test_response_cannot_roll_up_a_stream_of_other_subjects(fleet):
    get = f"{API}.DIRECT.GET.OWN.own"
    async with admin_and_guest(fleet, "own", get, "shared.guest", "log.guest") as (admin, guest):
        await admin.create_stream("OWN", subjects=["own"], allow_rollup_hdrs=True, allow_direct=True)
        await admin.create_stream("SHARED", subjects=["shared.>"], allow_rollup_hdrs=True)
        await admin.create_stream("LOG", subjects=["log.>"])
        assert not await find_error(guest, Attempt("own", headers=("Nats-Rollup: all",)).encode())
        await admin.wait_for_messages("OWN", 1)
        assert 'with Reply of "shared.guest"' in await find_error(guest, request(get, "shared.guest"))
        assert not await find_error(guest, request(get, "log.guest"))

        await admin.api("STREAM.UPDATE.LOG", name="LOG", subjects=["log.>"], allow_rollup_hdrs=True)
        assert 'with Reply of "log.guest"' in await find_error(guest, request(get, "log.guest"))


async def test_rollup_of_a_whole_stream_empties_only_that_stream_and_its_mirror(fleet):
    async with admin_and_guest(fleet, "own") as (admin, guest):
        await admin.create_stream("OWN", subjects=["own"], allow_rollup_hdrs=True, republish={"dest": "AGAIN.>"})
        await admin.create_stream("MIRROR", subjects=[], mirror={"name": "OWN"}, allow_rollup_hdrs=True)
        await admin.create_stream("MERGED", sources=[{"name": "OWN"}], allow_rollup_hdrs=True)
        await admin.create_stream("AGAIN", allow_rollup_hdrs=True)
        for subject in ("MERGED.other", "AGAIN.other", "own"):
            await admin.publish(subject)
        await admin.wait_for_messages("MERGED", 2)
        assert not await find_error(guest, Attempt("own", headers=("A: b", "Nats-Rollup:ALL ")).encode())

        async def count_up_to(stream, seq):
            state = await admin.state(stream)
            return state["last_seq"] == seq and state["messages"]

        assert await eventually(lambda: count_up_to("MIRROR", 2)) == 1
        for stream in ("MERGED", "AGAIN"):
            assert await eventually(partial(count_up_to, stream, 3)) == 3
            copied = (await admin.api(f"STREAM.MSG.GET.{stream}", seq=3))["message"]
            assert b"\r\nA: b\r\nNatsfleet-Original-Rollup: all\r\n" in base64.b64decode(copied["hdrs"])


@pytest.mark.parametrize("acks", [[], ["$JS.ACK.JOBS.worker.>"]], ids=["without_acks", "with_acks"])
async def test_pull_for_another_subscriber_needs_the_permission_to_ack(fleet, acks):
    async with admin_and_guest(fleet, PULL, *acks) as (admin, guest):
        await admin.create_stream("JOBS", subjects=["jobs"], retention="workqueue")
        await admin.create_consumer("JOBS", "worker")
        await guest.subscribe("own.inbox")
        await admin.client.subscribe("ping", sid="ping")
        await admin.client.subscribe("*.*", sid="watcher")
        assert not await find_error(guest, request(PULL, "own.inbox", b"1"))
        assert bool(await find_error(guest, request(PULL, "ping", b"1"))) == (not acks)


@pytest.mark.parametrize(
    ("settings", "missing"),
    [
        ({"sources": [{"name": "JOBS"}]}, "JOBS.*"),
        ({"mirror": {"name": "JOBS", "external": {"api": API}}}, "JOBS.*"),
        ({"sources": [{"name": "LOG", "consumer": {"name": "feed", "deliver_subject": "feed"}}]}, "LOG.feed"),
        ({"sources": [{"name": "LOG"}, {"name": "OWN"}]}, ""),
    ],
)
async def test_source_takes_no_messages_from_other_consumers(fleet, settings, missing):
    create = f"{API}.STREAM.CREATE.COPY"
    async with admin_and_guest(fleet, create, f"{API}.CONSUMER.CREATE.OWN.>") as (admin, guest):
        await admin.create_stream("JOBS", retention="workqueue")
        await admin.create_stream("OWN", retention="workqueue")
        await admin.create_stream("LOG")
        error = await find_error(guest, request(create, "_INBOX.1", json.dumps({"name": "COPY"} | settings).encode()))
        if missing:
            assert f'"{API}.CONSUMER.CREATE.{missing}"' in error
        else:
            await eventually(lambda: admin.try_api("STREAM.INFO.COPY"))


async def test_stream_stays_protected_while_its_process_restarts(fleet):
    async with admin_and_guest(fleet, "service") as (admin, guest):
        await admin.create_stream("ORDERS", subjects=["orders.>"])
        os.kill(crashed := fleet["n1"].role_pid("nf-jetstream"), signal.SIGKILL)

        async def is_back():
            for _ in range(20):
                assert await find_error(guest, request("service", "orders.new"))
            return fleet["n1"].find_role_pid("nf-jetstream") not in (None, crashed)

        await eventually(is_back)
        assert await find_error(guest, request("service", "orders.new"))
