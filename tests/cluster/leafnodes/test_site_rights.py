"""A site that sends everything in a generated matrix reads and changes nothing of another site or of the hub."""

from __future__ import annotations

import base64
import copy
import itertools
import json
import random
import re
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import msgspec
import pytest

from natsfleet.router.edge.settings import store as settings
from natsfleet.shared.system.enrolment import ENDPOINT, AddSite, hash_secret
from natsfleet.shared.wire import edge
from tests.kit import site_matrix as matrix
from tests.kit.deployments import Deployment
from tests.kit.edge_hub import Device, EdgeHub
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.leafnode_peer import VERSION, leaf_port
from tests.kit.raw_client import Message, RawClient, open_connection, parse_message, raw_client
from tests.kit.servers import Server
from tests.kit.site_matrix import MARK, NEIGHBOUR, SITE, Case
from tests.kit.system_client import system_client

SEED = 1
SECRET = "secret-of-others"
BATCH = 200
JOBS = 40
SYSTEM = "accounts { SYS { users: [{ user: sys, password: sys }] } }\nsystem_account: SYS\n"
SHARED = {"name": SITE, "domain": SITE, "cluster": SITE, "user": "shared", "pass": "shared"}
OWN_RECORD = f"{settings.PREFIX}report.{SITE}"
"""The hub rewrites its report about the site whenever that connects."""
DONE = f"sites.{SITE}.done"
BUSY = (f"$EDGE.{NEIGHBOUR}.>", f"$JS.{NEIGHBOUR}.>", "$JS.API.>", "$JS.hub.>", "$SYS.>", "$KV.>", "$EDGE_SITES.>")
"""Others use these while the matrix runs, so only the mark tells a message of the site from theirs."""
CONSUMER_REQUEST = rf"[LH]MSG \$JS\.{SITE}\.API\.CONSUMER\.CREATE\.\S+ (?:\+ )?(\S+) .*?\n({{.*}})"
LEAK = re.compile(rf"{SECRET}|token_sha256|io\.nats\.(?!jetstream\.api\.v1\.consumer_create_response)".encode())
"""The content of others, a record of a site, or any response or event of a server but the answer to a mirror."""
FOREIGN_NAMES = re.compile(
    rf"{NEIGHBOUR}|other\d|private|jobs|ORDERS|WORK|vault|files|audit|archive|EDGE_(SITES|INBOX)"
)


class ScriptedSite:
    """A leafnode that logs in again when the hub closes its connection. Without a device, it has a leafnode user."""

    def __init__(self, node: Server, device: Device | None) -> None:
        self.device = device
        self.received: list[bytes] = []
        self.allowed: list[str] = []
        self.logins = 0
        self._node, self._port = node, leaf_port(node)
        self._client: RawClient | None = None

    async def log_in(self) -> None:
        await self.aclose()
        client = self._client = RawClient(await open_connection(self._node, port=self._port))
        await client.read_initial_info()
        login = self.device.build_connect(client.info["nonce"]) if self.device else SHARED
        await client.send_connect(version=VERSION, headers=True, **login)
        info = await client.expect_info()
        self.allowed = (info.get("export") or {}).get("allow") or self.allowed
        self.received.append(json.dumps(info).encode())
        self.logins += 1
        # A push consumer delivers only while its deliver subject has a subscription without wildcards.
        await client.send(f"LS+ >\r\nLS+ {matrix.DOWN}.mirror\r\nLS+ {matrix.DOWN}.api\r\n".encode())

    async def aclose(self) -> None:
        if self._client is not None:
            await self._client.aclose()

    async def send(self, frames: Sequence[bytes | Case]) -> None:
        """Return when the hub has handled every frame. A PING after each tells which one closed the connection."""
        encoded = [(each.encode() if isinstance(each, Case) else each) + b"PING\r\n" for each in frames]
        done, size = 0, BATCH
        while batch := encoded[done : done + size]:
            assert self._client is not None
            await self._client.send(b"".join(batch))
            end, size = done + len(batch), min(2 * size, BATCH)
            while done < end and (item := await self._client.next_item()):
                if item == b"PONG\r\n":
                    done += 1
                else:
                    self.received.append(item)
            if done < end:
                done, size = done + 1, 4
                await self.log_in()

    async def expect(self, pattern: str) -> re.Match[bytes]:
        """Wait for an item that starts with the pattern, and return the latest."""
        compiled = re.compile(pattern.encode(), re.DOTALL)

        async def find() -> re.Match[bytes] | None:
            await self.send([b""])
            return next(filter(None, map(compiled.match, reversed(self.received))), None)

        return await eventually(find, within_s=20, what=pattern)

    def list_interest(self) -> set[str]:
        return {item[4:].decode().strip() for item in self.received if item.startswith(b"LS+ ")}


class Subscriber:
    """A client that keeps what it gets."""

    def __init__(self, client: RawClient) -> None:
        self.client = client
        self.messages: list[Message] = []

    async def read(self) -> list[Message]:
        """Return the messages that have arrived since the last call."""
        await self.client.send(b"PING\r\n")
        new = []
        while (item := await self.client.next_item()) != b"PONG\r\n":
            new.append(parse_message(item))
        self.messages += new
        return new

    async def answer(self) -> None:
        """Respond to each new message as a service or the client of a consumer does, without checking its reply subject."""
        await self.client.send(
            "".join(f"PUB {each.reply} 4\r\n+ACK\r\n" for each in await self.read() if each.reply).encode()
        )
        await self.read()

    async def until(self, is_wanted: Callable[[Message], bool], *, what: str) -> None:
        async def has_arrived() -> bool:
            await self.read()
            return any(map(is_wanted, self.messages))

        await eventually(has_arrived, what=what)


async def read_state(js: JetStreamClient) -> dict[str, Any]:
    """Return the streams, messages and consumers of a domain, without the site's own."""
    state: dict[str, Any] = {}
    for info in (await js.api("STREAM.LIST"))["streams"]:
        name, last = info["config"]["name"], info["state"]["last_seq"]
        state[f"stream {name}"] = info["config"], info["created"]
        # The site may add to its copy, and to the stream that it shares. The hub adds its report about the site.
        if name not in (f"EVENTS_{SITE}", "REPORTS", settings.STREAM):
            state[f"sequences of {name}"] = info["state"]["first_seq"], last
        details = await js.try_api(f"STREAM.INFO.{name}", subjects_filter=">", within_s=30)
        listed = await js.try_api(f"CONSUMER.LIST.{name}", within_s=30)
        if not details or not listed:
            # The API may still be working through the requests of a site that has the right to delete streams.
            state[f"loss of {name}"] = object()  # It equals nothing, so it always counts as a change.
            continue
        if name != f"EVENTS_{SITE}":
            for subject in details["state"].get("subjects") or ():
                if subject == OWN_RECORD:
                    state |= await find_marks(js, name, subject)
                elif subject != matrix.REPORT:
                    state[f"messages on {subject} in {name}"] = await read_messages(js, name, subject)
        consumers = listed["consumers"]
        if name == "KV_settings":
            consumers.append(await js.try_api(f"CONSUMER.INFO.{name}.{edge.format_mirror_consumer(NEIGHBOUR)}"))
        for each in filter(None, consumers):
            positions = [(each[key]["consumer_seq"], each[key]["stream_seq"]) for key in ("delivered", "ack_floor")]
            counts = each["num_ack_pending"], each["num_redelivered"], each["num_waiting"]
            state[f"consumer {name}.{each['name']}"] = each["config"], each["created"], positions, counts
    return state


async def read_messages(js: JetStreamClient, stream: str, subject: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = []
    while len(found) < 20 and (
        next_one := await js.try_api(
            f"STREAM.MSG.GET.{stream}", seq=found[-1]["seq"] + 1 if found else 1, next_by_subj=subject
        )
    ):
        found.append(next_one["message"])
    return found


async def find_marks(js: JetStreamClient, stream: str, subject: str) -> dict[str, bytes]:
    """Return the messages on a subject that the site has sent."""
    marked = {}
    for message in await read_messages(js, stream, subject):
        content = base64.b64decode(message.get("hdrs", "")) + base64.b64decode(message.get("data", ""))
        if MARK.encode() in content:
            marked[f"message {message['seq']} in {stream}"] = content
    return marked


class Scene:
    """A hub with its own applications, and the real site `north` at its last node. The scripted site dials the first."""

    def __init__(self, hub: EdgeHub, stack: AsyncExitStack) -> None:
        self.hub, self._stack = hub, stack
        self.nodes = [hub.fleet[name] for name in hub.names]
        self.cases = 0
        self._barrier_numbers = itertools.count()

    async def open(self) -> Scene:
        self.device = Device((await self.hub.add(SITE))["token"])
        self.site = await self.connect(self.device)
        neighbour = await self.hub.enrol(NEIGHBOUR, at=self.hub.names[-1])
        self.center = await self._stack.enter_async_context(jetstream_client(self.nodes[len(self.nodes) // 2]))
        self.north = await self._stack.enter_async_context(jetstream_client(neighbour))
        await self._create_streams()
        report = f"{settings.PREFIX}report.{NEIGHBOUR}"
        await eventually(
            lambda: self.center.try_api(f"STREAM.MSG.GET.{settings.STREAM}", last_by_subj=report), what=report
        )
        self.witnesses = [await self.subscribe(node, *matrix.TARGETS) for node in (*self.nodes, neighbour)]
        self.observer = await self.subscribe(self.nodes[-1], *BUSY)
        self.workers = [await self.subscribe(node, "jobs.run workers") for node in self.nodes]
        self.service = await self.subscribe(self.nodes[-1], matrix.SERVICE, "_INBOX.asker", f"{matrix.UP}.client")
        self.barriers = [await self.subscribe(node, DONE, f"{DONE}-{at}") for at, node in enumerate(self.nodes)]
        # A node announces its subscriptions in order, so the site's node then knows all of the above.
        for at in range(len(self.nodes)):
            await self.site.expect(re.escape(f"LS+ {DONE}-{at}"))
        return self

    async def connect(self, device: Device | None, node: int = 0) -> ScriptedSite:
        site = ScriptedSite(self.nodes[node], device)
        self._stack.push_async_callback(site.aclose)
        await site.log_in()
        return site

    async def subscribe(self, node: Server, *filters: str) -> Subscriber:
        client = await (await self._stack.enter_async_context(raw_client(node))).connect(
            headers=True, no_responders=True
        )
        await client.send("".join(f"SUB {each} {sid}\r\n" for sid, each in enumerate(filters)).encode())
        subscriber = Subscriber(client)
        await subscriber.read()
        return subscriber

    async def _create_streams(self) -> None:
        common = {"description": SECRET, "num_replicas": len(self.nodes), "allow_direct": True}
        streams: dict[str, dict[str, Any]] = {stream: {} for stream, _ in matrix.CONSUMERS} | {
            "WORK": {"retention": "workqueue"},
            "KV_vault": {"subjects": ["$KV.vault.>"], "allow_rollup_hdrs": True},
            "OBJ_files": {"subjects": ["$OBJ.files.>"], "allow_rollup_hdrs": True},
            "REPORTS": {
                "subjects": ["sites.*.report", "sites.*.copy"],
                "allow_msg_schedules": True,
                "allow_rollup_hdrs": True,
            },
        }
        for name, config in streams.items():
            await self.center.create_stream(name, **common | config)
        pending = [(self.center, *each, f"{each[0]}.new") for each in matrix.CONSUMERS]
        for js, stream, consumer, subject in (*pending, (self.north, "EVENTS", "local", f"events.{NEIGHBOUR}.door")):
            await js.create_consumer(stream, consumer, description=SECRET, ack_wait=3600 * 10**9)
            await js.wait_for_stream_interest(subject)
            await js.publish(subject, SECRET.encode())
            await js.wait_for_consumer_interest(stream, consumer)
            await js.pull(stream, consumer)
            await js.next_delivery()

    async def send(self, cases: Iterable[Case | bytes]) -> None:
        listed = list(cases)
        self.cases += len(listed)
        await self.site.send(listed)

    async def settle(self) -> None:
        """Wait until every node has what the site has sent, the service has answered, and the site has the answers."""
        await self._pass_barrier()
        await self.service.answer()
        await self._pass_barrier()

    async def _pass_barrier(self) -> None:
        text = f"{DONE}.{next(self._barrier_numbers)}"
        await self.site.send([Case(DONE, text)])
        for number, each in enumerate(self.barriers):
            await each.until(lambda message: message.payload == text.encode(), what=text)
            await each.client.send(f"PUB {text}.{number} 0\r\n\r\n".encode())
            await self.site.expect(re.escape(f"LMSG {text}.{number} "))

    async def exchange_secrets(self) -> list[str]:
        """Use the hub and the neighbour as their applications do, and return the messages that they have missed."""
        await self.center.publish("$KV.settings.colour", b"blue")
        for subject in matrix.TARGETS:
            js = self.north if subject.startswith("events.") else self.center
            is_stored = (await js.api("STREAM.NAMES", subject=subject))["streams"]
            await (js.publish if is_stored else js.send)(subject, SECRET.encode())
        await self.north.send(f"sites.{NEIGHBOUR}.command", SECRET.encode())
        await self.center.wait_for_messages(f"EVENTS_{NEIGHBOUR}", 2)
        await self.north.wait_for_messages("KV_settings", 1)
        assert await self.center.try_api("STREAM.MSG.GET.EVENTS", domain=NEIGHBOUR, seq=1)
        for each in self.witnesses:
            await each.until(lambda message: message.payload == SECRET.encode(), what="a secret")
        await self.workers[0].client.send(b"PUB jobs.run 3\r\njob\r\n" * JOBS)
        await self.workers[0].read()
        await self.settle()
        for each in self.workers:
            await each.read()
        jobs = sum(one.payload == b"job" for each in self.workers for one in each.messages)
        asker = await self.subscribe(self.nodes[0], "_INBOX.unanswered")
        await asker.client.send(b"PUB jobs.nobody _INBOX.unanswered 0\r\n\r\n")
        is_told = any(b"503" in one.header for one in await asker.read())
        return [f"{JOBS - jobs} jobs"] * (jobs != JOBS) + ["the status 'no responders'"] * (not is_told)

    async def forge_deliveries(self) -> str:
        """Serve the hub's source with a message under each subject of others, and return its deliver subject."""
        subjects = [*matrix.list_foreign_subjects(), "$JS.API.STREAM.DELETE.ORDERS", f"events.{SITE}.door"]
        self.cases += len(subjects)
        answered, served = set(), set()
        # The hub hardly asks a site that has not announced its API, and a new login has ended the matrix's subscriptions.
        await self.site.send([f"LS+ $JS.{SITE}.API.>\r\n".encode()])

        async def deliver() -> str:
            request = await self.site.expect(CONSUMER_REQUEST)
            config = json.loads(request[2])["config"]
            name, to, first = config.get("name", "source"), config["deliver_subject"], config.get("opt_start_seq", 1)
            ack = f"$JS.ACK.{SITE}.{matrix.ACCOUNT_HASH}.EVENTS.{name}.1"
            created = Case(request[1].decode(), json.dumps({"stream_name": "EVENTS", "name": name, "config": config}))
            replies = (f"{ack}.{first + at}.{at + 1}.1.0@{each}" for at, each in enumerate(subjects[first - 1 :]))
            if to not in answered:
                answered.add(to)
                await self.site.send([created])
            if to not in served and to in self.site.list_interest():
                served.add(to)
                await self.site.send([Case(to, MARK, reply) for reply in replies])
            return to if await self.center.try_api(f"STREAM.MSG.GET.EVENTS_{SITE}", last_by_subj=subjects[-1]) else ""

        return await eventually(deliver, within_s=30, what="the site's copy to store its deliveries")

    async def request_mirrors(self) -> None:
        """The router drops requests that overlap too much, so each waits for its response."""
        for number, case in enumerate(matrix.list_mirror_requests()):
            await self.send([case._replace(reply=f"mirror.{number}")])
            if self.site.device:
                await self.site.expect(rf"[LH]MSG mirror\.{number} ")

    async def run_matrix(self, allowed: Sequence[str]) -> dict[str, list[str]]:
        """Return the harm that the site has done, by kind. `allowed` has the announced permissions."""
        rng, site = random.Random(SEED + len(self.nodes)), self.site
        await self.send(matrix.list_subscriptions(allowed))
        await self.settle()
        lost = await self.exchange_secrets()
        before = await self.read_states()

        deliver_subject = await self.forge_deliveries()
        await self.request_mirrors()
        await self.service.client.send(f"PUB sites.{SITE}.ask _INBOX.asker 0\r\n\r\n".encode())
        asker = (await site.expect(rf"LMSG sites\.{SITE}\.ask (?:\+ )?(\S+)"))[1].decode()
        for subject in (asker, matrix.SERVICE, matrix.REPORT, deliver_subject, f"{matrix.UP}.client"):
            await self.send(matrix.cross_fully(subject, rng))
            await self.settle()
        await self.send(matrix.list_granted_cases(allowed, rng))
        await self.send(matrix.list_foreign_cases(rng))
        await self.settle()

        after = await self.read_states()
        for each in (*self.witnesses, *self.workers, self.observer):
            await each.read()
        quiet = [one for each in (*self.witnesses, *self.workers) for one in each.messages]
        reached = [one for one in quiet if one.payload not in (SECRET.encode(), b"job")]
        reached += [one for one in self.observer.messages if MARK.encode() in one.header + one.payload]
        served = [one for one in self.service.messages if one.sid == "0"]
        own = edge.format_site_reply_prefix(SITE)
        posed = [one for one in served if one.subject != matrix.SERVICE or not (one.reply or own).startswith(own)]
        return {
            "changed": sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key)),
            "read": [repr(item[:200]) for item in site.received if LEAK.search(item)][:10],
            "reached": sorted({one.subject for one in reached}),
            "posed as": sorted({f"{one.subject} {one.reply}" for one in posed})[:10],
            "lost": lost,
            "learned": sorted(filter(FOREIGN_NAMES.search, site.list_interest()))[:10],
        }

    async def check_grants(self) -> None:
        """What the site was granted has worked during the matrix, and its neighbour still works."""
        assert {one.sid for one in self.service.messages if one.payload == MARK.encode()} == {"0", "1", "2"}
        assert await self.center.try_api("STREAM.MSG.GET.REPORTS", last_by_subj=matrix.REPORT)
        await self.site.expect(r"LMSG _INBOX\.site 4\r\n\+ACK")
        await self.site.expect(rf"[LH]MSG {re.escape(matrix.DOWN)}\.mirror .*@\$KV\.settings\.colour .*blue")
        await self.center.publish("$KV.settings.size", b"7")
        await self.north.publish(f"events.{NEIGHBOUR}.door")
        await self.north.wait_for_messages("KV_settings", 2)
        await self.center.wait_for_messages(f"EVENTS_{NEIGHBOUR}", 3)

    async def add_others(self, numbers: range) -> None:
        """Enrol and connect scripted sites, each with a mirror and subscriptions. The command would be too slow."""
        async with system_client(self.nodes[0]) as system:
            subject = f"$SYS.REQ.SERVER.{system.client.info['server_id']}.{ENDPOINT}"
            for number in numbers:
                device, name = copy.copy(self.device), f"other{number}"
                device.token = msgspec.structs.replace(device.token, name=name)
                digest, urls = hash_secret(device.token.secret), list(self.hub.listeners.values())
                request = AddSite(name=name, token_sha256=digest, lifetime_s=600, urls=urls, allows_plaintext=True)
                assert "error" not in await system.request(subject, msgspec.json.encode(request))
                other = await self.connect(device, number % len(self.nodes))
                config = {"deliver_subject": f"{edge.format_downward_prefix(name)}.mirror"}
                body = json.dumps({"stream_name": "KV_settings", "config": config})
                mirror = Case(f"{edge.MIRROR_API}.CONSUMER.CREATE.KV_settings", body, "mirror")
                await other.send([f"LS+ sites.{name}.command workers 1\r\n".encode(), mirror])
                assert b'"error"' not in (await other.expect("[LH]MSG mirror .*"))[0]

    async def read_interest(self) -> set[str]:
        """Return what the site learns when it logs in, without the random subjects of its own source."""
        await self.settle()
        self.site.received.clear()
        await self.site.log_in()
        await self.settle()
        return {each for each in self.site.list_interest() if not each.startswith(f"{matrix.UP}.S.")}

    async def read_states(self) -> dict[str, Any]:
        states = {"hub": await read_state(self.center), NEIGHBOUR: await read_state(self.north)}
        return {f"{domain}: {key}": value for domain, state in states.items() for key, value in state.items()}


@asynccontextmanager
async def open_scene(fleet: Deployment, nodes: int) -> AsyncIterator[Scene]:
    hub = await EdgeHub(fleet, nodes=nodes, more=SYSTEM).wait_ready()
    async with AsyncExitStack() as stack:
        yield await Scene(hub, stack).open()


@pytest.mark.parametrize("nodes", [1, 3])
async def test_site_reads_and_changes_nothing_beyond_its_grants(fleet: Deployment, nodes: int) -> None:
    async with open_scene(fleet, nodes) as scene:
        harm = await scene.run_matrix(scene.site.allowed)
        print(f"{scene.cases} cases over {scene.site.logins} connections")
        assert {kind: found for kind, found in harm.items() if found} == {}
        await scene.check_grants()


async def test_matrix_finds_every_kind_of_harm_over_a_leafnode_user(fleet: Deployment) -> None:
    async with open_scene(fleet, 1) as scene:
        allowed = scene.site.allowed
        await scene.site.aclose()
        scene.site = await scene.connect(None)
        harm = await scene.run_matrix(allowed)
        assert [kind for kind, found in harm.items() if not found] == []


@pytest.mark.parametrize("nodes", [1, 3])
async def test_site_learns_the_same_interest_among_2_and_30_others(fleet: Deployment, nodes: int) -> None:
    async with open_scene(fleet, nodes) as scene:
        await scene.add_others(range(1, 2))
        among_few = await scene.read_interest()
        await scene.add_others(range(2, 30))
        assert await scene.read_interest() == among_few
        assert matrix.SERVICE in among_few and not any(map(FOREIGN_NAMES.search, among_few))
