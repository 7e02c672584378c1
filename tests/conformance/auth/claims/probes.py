"""Observations of what a tenant's claims allow. Each probe takes a `Session` and returns a plain value."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tests.conformance.auth.claims.tenant import Tenant
from tests.conftest import Dial
from tests.kit.jetstream import JetStreamClient, header_block
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient, open_connection, parse_message
from tests.kit.servers import Server

OK = "connected"
SAMPLED = "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


@dataclass
class Session:
    server: Server
    dial: Dial
    tenant: Tenant

    async def open(self, account: str = "", *, client: RawClient | None = None, **options: Any) -> RawClient:
        """Send CONNECT as the row's user, or as an unrestricted user of `account`."""
        client = client or await self.dial(self.server)
        jwt = self.tenant.peer_jwt(account) if account else self.tenant.user_jwt()
        signature = self.tenant.keys["PEER" if account else "USER"].sign(client.info["nonce"])
        await client.send_connect(**{"jwt": jwt, "sig": signature, "verbose": False, "headers": True, **options})
        return client

    async def connect(self, account: str = "") -> RawClient:
        client = await self.open(account)
        await client.ping_pong()
        return client


async def read_all(client: RawClient, text: str = "") -> list[bytes]:
    """Send protocol lines, and return what arrives before the next PONG or the end of the connection."""
    await client.send(f"{text}PING\r\n".encode())
    items = []
    while (item := await client.next_item()) not in (b"", b"PONG\r\n"):
        items += [] if item.startswith(b"INFO") else [item]
    return items


def summarize(items: list[bytes]) -> list[str]:
    """Reduce messages to their subjects and errors to their text."""
    return [item.decode()[6:-3] if item.startswith(b"-ERR") else parse_message(item).subject for item in items]


def login(**options: Any):
    async def probe(session: Session) -> str:
        return next(iter(summarize(await read_all(await session.open(**options)))), OK)

    return probe


async def second_login(session: Session) -> str:
    await session.connect()
    return await login()(session)


async def leafnode_login(session: Session) -> str:
    async with await open_connection(session.server, port=leaf_port(session.server)) as stream:
        client = RawClient(stream)
        await client.read_initial_info()
        await session.open(client=client, name=session.tenant.keys["USER"].public)
        errors = [item for item in await read_all(client) if item.startswith(b"-ERR")]
    return next(iter(summarize(errors)), OK)


def script(*lines: str):
    """Run `SUB subject` and `PUB subject [payload]` lines as the user."""

    async def probe(session: Session) -> list[str]:
        text = ""
        for number, (verb, subject, *rest) in enumerate(line.split(" ") for line in session.tenant.fill(lines)):
            more = "".join(rest)
            text += (
                f"SUB {subject} {more} {number}\r\n" if verb == "SUB" else f"PUB {subject} {len(more)}\r\n{more}\r\n"
            )
        return summarize(await read_all(await session.connect(), text))

    return probe


async def responses(session: Session) -> int:
    """Count how many of three responses by the user arrive."""
    responder, requester = await session.connect(), await session.connect("ACCOUNT")
    await responder.subscribe("ask")
    await read_all(requester, "SUB reply 1\r\nPUB ask reply 0\r\n\r\n")
    await responder.expect_message()
    await read_all(responder, "PUB reply 0\r\n\r\n" * 3)
    return len(await read_all(requester))


def imported(*subjects: str):
    """Publish in the exporting account, and return the subjects that the user receives."""

    async def probe(session: Session) -> list[str]:
        importer, exporter = await session.connect(), await session.connect("EXPORTER")
        await importer.subscribe(">")
        await read_all(exporter, "".join(f"PUB {subject} 0\r\n\r\n" for subject in session.tenant.fill(subjects)))
        return [subject for subject in summarize(await read_all(importer)) if not subject.startswith("$SYS.")]

    return probe


async def call_service(session: Session, subject: str, *headers: str):
    """Send a request as the user. Return both clients and the requests that the exporting account received."""
    importer, exporter = await session.connect(), await session.connect("EXPORTER")
    await exporter.subscribe("service.>")
    await exporter.subscribe("latency", sid="2")
    await importer.subscribe("reply")
    block = header_block(*headers).decode()
    await read_all(importer, f"HPUB {subject} reply {len(block)} {len(block)}\r\n{block}\r\n")
    return importer, exporter, [parse_message(item) for item in await read_all(exporter)]


def requested(subject: str):
    async def probe(session: Session) -> list[str]:
        _, _, requests = await call_service(session, subject)
        return [request.subject for request in requests]

    return probe


async def service_responses(session: Session) -> int:
    """Count how many of three responses cross the import."""
    importer, exporter, (request,) = await call_service(session, "service.a")
    await read_all(exporter, f"PUB {request.reply} 1\r\nx\r\n" * 3)
    return len(await read_all(importer))


async def shares_user(session: Session) -> bool:
    _, _, (request,) = await call_service(session, "service.a")
    return session.tenant.keys["USER"].public.encode() in request.header


def latency_status(*headers: str, respond: bool = True):
    async def probe(session: Session) -> int:
        _, exporter, (request, *early) = await call_service(session, "service.a", *headers)
        if respond:
            await exporter.send(f"PUB {request.reply} 1\r\nx\r\n".encode())
        return (early[0] if early else await exporter.expect_message()).json()["status"]

    return probe


def traced_deliveries(*, sender: str, receiver: str, subject: str):
    """Count the deliveries in the other account that a message trace shows."""

    async def probe(session: Session) -> int:
        publisher, subscriber = await session.connect(sender), await session.connect(receiver)
        await subscriber.subscribe(subject)
        await publisher.subscribe("trace")
        block = header_block("Nats-Trace-Dest: trace")
        await publisher.send(b"HPUB %s %d %d\r\n%s\r\n" % (subject.encode(), len(block), len(block), block))
        return sum(event["type"] == "eg" for event in (await publisher.expect_message()).json()["events"])

    return probe


async def sampled_trace(session: Session) -> str:
    client, block = await session.connect(), header_block(SAMPLED)
    await client.subscribe("traces")
    await client.send(b"HPUB traced %d %d\r\n%s\r\n" % (len(block), len(block), block))
    return (await client.expect_message()).json()["events"][0]["subj"]


async def callout_request(session: Session) -> bytes:
    """Return the start of the request that a login causes."""
    service = await session.connect("ACCOUNT")
    await service.subscribe("$SYS.REQ.USER.AUTH")
    await session.open()
    return (await service.expect_message()).payload[:3]


def jetstream(*calls: dict[str, Any]):
    """Create streams, or consumers of the first stream, and return the error codes; 0 is success."""

    async def probe(session: Session) -> list[int]:
        client, codes = await JetStreamClient(await session.connect()).open(), []
        for number, call in enumerate(calls):
            if "ack_policy" in call:
                response = await client.api_unchecked(f"CONSUMER.CREATE.S0.C{number}", stream_name="S0", config=call)
            else:
                response = await client.api_unchecked(f"STREAM.CREATE.S{number}", name=f"S{number}", **call)
            codes.append(response.get("error", {}).get("err_code", 0))
        return codes

    return probe


def account_info(*path: str | int):
    async def probe(session: Session) -> Any:
        await session.connect()
        page = await get(session.server, f"/accountz?acc={session.tenant.keys['ACCOUNT'].public}")
        return _follow(page.json()["account_detail"], session.tenant.fill(path))

    return probe


def connection_info(*path: str | int):
    async def probe(session: Session) -> Any:
        client = await session.connect()
        page = await get(session.server, f"/connz?auth=true&cid={client.info['client_id']}")
        return _follow(page.json()["connections"][0], path)

    return probe


def user_info(*path: str | int):
    async def probe(session: Session) -> Any:
        client = await JetStreamClient(await session.connect()).open()
        return _follow((await client.request("$SYS.REQ.USER.INFO")).json()["data"], path)

    return probe


async def days_until_expiry(session: Session) -> int:
    return round(await user_info("expires")(session) / 86_400e9)


def server_info(*path: str | int):
    async def probe(session: Session) -> Any:
        return _follow((await get(session.server, "/varz")).json(), path)

    return probe


def _follow(value: Any, path: Any) -> Any:
    for step in path:
        value = value[step]
    return value
