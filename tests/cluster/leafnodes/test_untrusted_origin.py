"""A hub takes nothing from a site's responses that it could not store or show."""

import json

from tests.cluster.leafnodes.test_sources_of_sites import listener
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports

CREATED = {"config": {"ack_policy": "none"}}
RESPONSES = {
    "zero_byte": (b"\0marks", CREATED, "invalid stream identity"),
    "long_identity": (b"x" * 900_000, CREATED, "invalid stream identity"),
    "huge_sequence": (b"a", CREATED | {"delivered": {"stream_seq": 1 << 64}}, "invalid consumer create response"),
    "negative_sequence": (b"a", CREATED | {"delivered": {"stream_seq": -1}}, "invalid consumer create response"),
    "huge_code": (b"a", {"error": {"code": 400, "err_code": 70_000}}, "invalid error code"),
    "huge_status": (b"a", {"error": {"code": 1 << 40, "err_code": 10_003}}, "invalid error code"),
    "long_text": (b"a", {"error": {"code": 400, "err_code": 10_003, "description": "\x1b[2J" * 9000}}, "\ufffd[2J"),
}


async def test_invalid_response_becomes_a_short_error_of_its_source(fleet):
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["hub"]) as origin:
        await origin.client.send(b"SUB SHOP.CONSUMER.CREATE.> 9\r\n")
        await origin.client.ping_pong()
        await center.api(
            "STREAM.CREATE.ALL", name="ALL", sources=[{"name": each, "external": {"api": "SHOP"}} for each in RESPONSES]
        )
        for _ in RESPONSES:
            request = await origin.client.expect_message()
            identity, body, _ = RESPONSES[request.subject.split(".")[3]]
            headers, payload = b"NATS/1.0\r\nNats-Stream-Identity: %b\r\n\r\n" % identity, json.dumps(body).encode()
            sizes = f"{len(headers)} {len(headers + payload)}"
            await origin.client.send(f"HPUB {request.reply} {sizes}\r\n".encode() + headers + payload + b"\r\n")

        async def read_errors():
            errors = {each["name"]: each.get("error") for each in (await center.api("STREAM.INFO.ALL"))["sources"]}
            return all(errors.values()) and errors

        for name, error in (await eventually(read_errors)).items():
            assert RESPONSES[name][2] in error["description"] and len(error["description"]) <= 600, name
            assert error["code"] < 1000 and error["err_code"] < 1 << 16, name
