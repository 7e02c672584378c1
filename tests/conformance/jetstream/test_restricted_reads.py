"""In an account that opts in, no path returns a stored message on a subject that the user may not subscribe to."""

from __future__ import annotations

import asyncio
import itertools
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import nats
import nats.js.errors
import pytest

from tests.kit import jwts
from tests.kit.dead_letters import TARGET_KEY
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, header_block
from tests.kit.raw_client import raw_client
from tests.kit.restricted_reads import DENIED, PERMISSIONS, REVOKED, Reader, connect_reader, users
from tests.kit.servers import Server, ServerKind, running_server, start_server

STREAM_NAMES = (f"S{number}" for number in itertools.count())


def build_config(*, restricted: str = "APP", permissions: str = PERMISSIONS) -> str:
    return f"""{JETSTREAM}
        accounts {{
          APP {{ jetstream: enabled, {users(permissions=permissions)} }}
          OTHER {{ jetstream: enabled, {users("other_")} }}
        }}
        fleet {{ restrict_reads: [{restricted}] }}
    """


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    started = start_server(ServerKind.NATSFLEET, config=build_config())
    yield started
    started.stop()


@asynccontextmanager
async def filled(server: Server, prefix: str = "", **config: Any) -> AsyncIterator[tuple[str, Reader, Reader]]:
    """Yield the name of a new filled stream, an unrestricted client and a restricted one."""
    name = next(STREAM_NAMES)
    async with connect_reader(server, f"{prefix}admin") as admin, connect_reader(server, f"{prefix}reader") as reader:
        await admin.fill(name, **config)
        yield name, admin, reader


async def test_direct_get_in_every_form(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        get = f"DIRECT.GET.{name}"
        assert await reader.read(f"{get}.{name}.open.b") == "open.b"
        assert await reader.read(get, next_by_subj=f"{name}.>") == "open.a"
        for subject in ("secret.a", "secret.missing", "open.hidden", "*.a"):
            assert await reader.read(f"{get}.{name}.{subject}") == DENIED
            assert await reader.read(get, last_by_subj=f"{name}.{subject}") == DENIED
        assert await reader.read(get, seq=2, no_hdr=True) == DENIED
        assert await reader.read(get, seq=3, next_by_subj=f"{name}.open.*") == DENIED
        assert await reader.read(get, multi_last=[f"{name}.open.a", f"{name}.secret.a"]) == DENIED
        batches: list[dict[str, Any]] = [{"seq": 1}, {"start_time": "2020-01-01T00:00:00Z"}, {"multi_last": [">"]}]
        for params in batches:
            assert [await reader.read(get, batch=9, **params), await reader.next_summary()] == ["open.a", DENIED]
        assert await admin.read(get, seq=2) == "secret.a"


async def test_message_get_and_subject_lists(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        assert (await reader.api(f"STREAM.MSG.GET.{name}", last_by_subj=f"{name}.>"))["message"]["seq"] == 4
        await reader.expect_forbidden(f"STREAM.MSG.GET.{name}", "may not subscribe", seq=3)
        await reader.expect_forbidden(f"STREAM.MSG.GET.{name}", seq=2, next_by_subj=f"{name}.>")
        await reader.expect_forbidden(f"STREAM.MSG.GET.{name}", "secret.missing", last_by_subj=f"{name}.secret.missing")
        await reader.expect_forbidden(f"STREAM.INFO.{name}", subjects_filter=">")
        listed = await reader.api(f"STREAM.INFO.{name}", subjects_filter=f"{name}.*.b")
        assert listed["state"]["subjects"] == {f"{name}.open.b": 1}
        assert len((await admin.api(f"STREAM.INFO.{name}", subjects_filter=">"))["state"]["subjects"]) == 4


@pytest.mark.parametrize(
    "headers",
    [
        header_block("Natsfleet-Reader: +>"),
        header_block("Natsfleet-Reader: +>", "natsfleet-reader: +>", "Natsfleet-Requester: {}"),
        b"NATS/1.0\r\n\r\nNatsfleet-Reader: +>\r\n\r\n",
        b"Natsfleet-Reader: +>\r\nNatsfleet-Reader: +>",
    ],
)
async def test_a_client_neither_sets_nor_sees_the_header(server: Server, headers: bytes) -> None:
    async with filled(server) as (name, admin, reader):
        await admin.client.subscribe(f"$JS.API.DIRECT.GET.{name}")
        assert await reader.read(f"DIRECT.GET.{name}", headers=headers, seq=2) == DENIED
        assert b"\r\nNatsfleet-Reader" not in (await admin.client.expect_message()).header
        response = await reader.request(f"$JS.API.STREAM.MSG.GET.{name}", b'{"seq":2}', headers=headers)
        assert response.json()["error"]["code"] == 403


async def test_consumers_must_select_readable_subjects(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        await reader.expect_forbidden_consumer(name, "C", "narrow its filter")
        await reader.expect_forbidden_consumer(name, "C", filter_subject=f"{name}.open.*")
        await reader.expect_forbidden_consumer(name, "C", filter_subjects=[f"{name}.open.a", f"{name}.secret.a"])
        await reader.create_consumer(name, "C", filter_subject=f"{name}.open.b")
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.C") == "open.b"
        await reader.expect_forbidden_consumer(name, "C", filter_subject=f"{name}.secret.a")
        await admin.create_consumer(name, "THEIRS", filter_subject=f"{name}.secret.b")
        await reader.expect_forbidden_consumer(name, "THEIRS", filter_subject=f"{name}.open.a")
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.THEIRS") == DENIED


async def test_an_ack_that_pulls_is_checked(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        await admin.create_consumer(name, "C", max_deliver=1)
        await reader.pull(name, "C")
        await reader.send((await reader.next_delivery()).reply, b"+NXT")
        assert await reader.next_status() == DENIED
        assert await admin.read(f"CONSUMER.MSG.NEXT.{name}.C") == "secret.a"


async def test_messages_under_former_subjects_stay_protected(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        await admin.api(f"STREAM.UPDATE.{name}", name=name, subjects=[f"{name}.open.new"])
        await reader.create_consumer(name, "C")
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.C", batch=9) == "open.a"
        assert await reader.next_summary() == DENIED
        await reader.expect_forbidden(f"STREAM.SNAPSHOT.{name}", deliver_subject="push.snapshot")
        await admin.create_stream(f"DEAD{name}")
        await reader.expect_forbidden_consumer(name, "D", "dead letters", metadata={TARGET_KEY: f"DEAD{name}"})
        await reader.create_consumer(name, "D", filter_subject=f"{name}.open.a", metadata={TARGET_KEY: f"DEAD{name}"})


async def test_an_observer_receives_only_readable_deliveries(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        await reader.client.subscribe(f"push.{name}.>")
        await admin.client.subscribe(f"push.{name}.x")
        await admin.create_consumer(name, "C", deliver_subject=f"push.{name}.x")
        assert [await reader.next_summary() for _ in range(2)] == ["open.a", "open.b"]
        await reader.client.ping_pong()


async def test_streams_cannot_copy_unreadable_subjects(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        copy, rename = f"COPY{name}", {"src": f"{name}.secret.>", "dest": "mine.open.>"}
        forbidden: list[dict[str, Any]] = [
            {"mirror": {"name": name}},
            {"sources": [{"name": name, "filter_subject": f"{name}.open.>"}]},
            {"sources": [{"name": name, "subject_transforms": [rename]}]},
            {"sources": [{"name": "LATER"}]},
            {"sources": [{"name": name, "external": {"api": "$JS.other.API"}}]},
            {"sources": [{"name": name, "consumer": {"name": "C", "deliver_subject": "push.theirs"}}]},
            {"subjects": ["live.secret.>"], "subject_transform": {"src": "live.secret.>", "dest": "mine.open.>"}},
            {"subjects": ["live.secret.>"], "republish": {"dest": "push.>"}},
        ]
        for config in forbidden:
            await reader.expect_forbidden(f"STREAM.CREATE.{copy}", name=copy, **config)
        await reader.expect_forbidden(f"STREAM.UPDATE.{name}", name=name, subjects=[f"{name}.>"], republish=rename)
        await reader.expect_forbidden(f"STREAM.RESTORE.{copy}", "restore", config={"name": copy}, state={})

        sources = [{"name": name, "filter_subject": f"{name}.open.a"}]
        await reader.api(f"STREAM.CREATE.{copy}", name=copy, sources=sources)
        await reader.wait_for_messages(copy, 1)
        await reader.expect_forbidden(f"STREAM.UPDATE.{copy}", name=copy, sources=[{"name": name}])
        await admin.api(f"STREAM.UPDATE.{copy}", name=copy, sources=[{"name": name}])
        await reader.api(f"STREAM.UPDATE.{copy}", name=copy, sources=[{"name": name}], description="same sources")


async def test_snapshot_of_a_readable_stream(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        for seq in (2, 3):
            await admin.api(f"STREAM.MSG.DELETE.{name}", seq=seq)
        await reader.client.subscribe(f"push.{name}")
        state = (await reader.api(f"STREAM.SNAPSHOT.{name}", deliver_subject=f"push.{name}"))["state"]
        assert state == await admin.state(name)
        assert (await reader.client.expect_message()).payload


async def test_a_stream_does_not_store_deliveries_or_sample_other_subjects(server: Server) -> None:
    async with filled(server, allow_msg_schedules=True) as (name, admin, reader):
        schedule = ("Nats-Schedule: @at 2020-01-01T00:00:00Z", f"Nats-Schedule-Target: {name}.open.target")
        rejected = await reader.publish(f"{name}.open.s", b"", *schedule, f"Nats-Schedule-Source: {name}.secret.a")
        assert "Nats-Schedule-Source is not allowed" in rejected["error"]["description"]
        assert (await reader.publish(f"{name}.open.s", b"", *schedule))["seq"] == 5

        await reader.create_stream(f"TRAP{name}", subjects=[f"push.{name}"])
        await admin.create_consumer(name, "C", deliver_subject=f"push.{name}")
        await eventually(lambda: "Dropped a consumer delivery to a stream" in server.log_text())
        assert (await reader.publish(f"push.{name}"))["seq"] == 1


def test_key_value_and_object_stores(server: Server) -> None:
    async def run() -> None:
        url = f"127.0.0.1:{server.client_port}"
        async with (
            await nats.connect(f"nats://admin:admin@{url}") as admin,
            await nats.connect(f"nats://reader:reader@{url}") as reader,
        ):
            bucket = await admin.jetstream().create_key_value(bucket="B")
            for key in ("open.a", "secret.a"):
                await bucket.put(key, key.encode())
            for name in ("open", "secret"):
                await (await admin.jetstream().create_object_store(name)).put("file", name.encode())
            js = reader.jetstream()
            bucket = await js.key_value("B")
            assert (await bucket.get("open.a")).value == b"open.a"
            assert (await (await bucket.watch("open.>")).updates()).key == "open.a"
            assert (await (await js.object_store("open")).get("file")).data == b"open"
            for read in (bucket.get("secret.a"), bucket.watchall(), (await js.object_store("secret")).get("file")):
                with pytest.raises(nats.js.errors.APIError, match="code=403"):
                    await read

    asyncio.run(run())


async def test_audit_advisory_names_the_rejected_user(server: Server) -> None:
    async with filled(server) as (name, admin, reader):
        await admin.client.subscribe("$JS.EVENT.ADVISORY.API")
        await reader.expect_forbidden(f"STREAM.MSG.GET.{name}", seq=2)
        while (advisory := (await admin.client.expect_message()).json())["subject"] != f"$JS.API.STREAM.MSG.GET.{name}":
            pass
        assert advisory["client"]["user"] == "reader"


async def test_other_accounts_are_unaffected(server: Server) -> None:
    async with filled(server, "other_") as (name, _, reader):
        assert await reader.read(f"DIRECT.GET.{name}", headers=header_block("Natsfleet-Reader: ?"), seq=2) == "secret.a"
        await reader.create_consumer(name, "C")
        assert await reader.read(f"CONSUMER.MSG.NEXT.{name}.C", batch=2) == "open.a"
        assert await reader.next_summary() == "secret.a"


async def test_reload_applies_to_open_connections() -> None:
    async def reload(config: str) -> None:
        count = server.log_text().count("Reloaded server configuration")
        server.write_config(config)
        server.signal(signal.SIGHUP)
        await eventually(lambda: server.log_text().count("Reloaded server configuration") > count)

    async with (
        running_server(ServerKind.NATSFLEET, config=build_config(restricted="")) as server,
        filled(server) as (name, admin, reader),
    ):
        assert await reader.read(f"DIRECT.GET.{name}", seq=2) == "secret.a"
        await reload(build_config())
        assert await reader.read(f"DIRECT.GET.{name}", seq=2) == DENIED
        await reader.client.subscribe("push.x")
        await reader.create_consumer(name, "C", filter_subject=f"{name}.open.c", deliver_subject="push.x")

        await reload(build_config(permissions=PERMISSIONS.replace("*.open.>", "*.secret.>")))
        assert await reader.read(f"DIRECT.GET.{name}", seq=2) == "secret.a"
        await admin.publish(f"{name}.open.c")
        await reader.client.expect_err(REVOKED.format("push.x"))

        await reload(build_config(restricted=""))
        assert await reader.read(f"DIRECT.GET.{name}", seq=3) == "open.hidden"


@pytest.mark.parametrize("opts_in_by", ["tag", "list"])
async def test_jwt_account_opts_in(opts_in_by: str) -> None:
    operator, system, app, user = (jwts.Issuer(kind) for kind in ("operator", "account", "account", "user"))
    config = JETSTREAM + jwts.full_resolver_config(operator, system)
    config += f"fleet {{ restrict_reads: {app.public} }}" if opts_in_by == "list" else ""

    @asynccontextmanager
    async def connect(account: jwts.Issuer, **claims: Any) -> AsyncIterator[Reader]:
        async with raw_client(server) as client:
            token, signature = jwts.user_jwt(user, account, **claims), user.sign(client.info["nonce"])
            reader = Reader(await client.connect(jwt=token, sig=signature, headers=True, no_responders=True), "$JS.API")
            await reader.open()
            yield reader

    async def push(*tags: str) -> None:
        token = jwts.account_jwt(app, operator, limits={"disk_storage": -1, "streams": -1}, tags=list(tags))
        assert "error" not in (await sys.request("$SYS.REQ.CLAIMS.UPDATE", token.encode())).json()

    async def is_denied() -> bool:
        return await reader.read("DIRECT.GET.S", seq=2) == DENIED

    async with running_server(ServerKind.NATSFLEET, config=config) as server, connect(system) as sys:
        await push()
        async with connect(app, sub={"allow": ["_INBOX.>", "S.open.>"]}) as reader:
            await reader.fill("S")
            assert await is_denied() == (opts_in_by == "list")
            await push("natsfleet:restrict-reads")
            await eventually(is_denied)
            assert await reader.read("DIRECT.GET.S", seq=1) == "open.a"
