"""A source takes messages from others, so it needs the right to do so, also if its origin has no subjects."""

from __future__ import annotations

import json

from tests.kit.jetstream import jetstream_client

USERS = """authorization { users: [
  { user: admin, password: admin }
  { user: guest, password: guest, permissions { publish: ["$JS.API.STREAM.CREATE.*", "$JS.API.STREAM.DELETE.MINE"] } }
] }
"""


async def test_origin_without_subjects_is_protected(fleet):
    fleet.start("n1", USERS + fleet.jetstream("n1"))

    async def create_as_guest(source):
        """Return the response to the creation of a stream with this source. A refusal also brings an `-ERR`."""
        async with jetstream_client(fleet["n1"], "guest") as guest:
            await guest.api_unchecked("STREAM.DELETE.MINE")
            await guest.send("$JS.API.STREAM.CREATE.MINE", json.dumps({"name": "MINE", "sources": [source]}).encode())
            return await guest.client.next_item()

    async with jetstream_client(fleet["n1"], "admin") as admin:
        await admin.create_stream("INPUT")
        await admin.api("STREAM.CREATE.WORK", name="WORK", retention="workqueue", sources=[{"name": "INPUT"}])
        await admin.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "INPUT"})

    assert b'Violation for Publish to "$JS.API.CONSUMER.CREATE.WORK.*"' in await create_as_guest({"name": "WORK"})
    through_consumer = {"name": "COPY", "consumer": {"name": "theirs", "deliver_subject": "_INBOX.mine"}}
    assert b'Violation for Publish to "$JS.API.CONSUMER.CREATE.COPY.theirs"' in await create_as_guest(through_consumer)
    assert b'"did_create":true' in await create_as_guest({"name": "COPY"})
