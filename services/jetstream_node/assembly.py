"""The parts that serve streams, built and connected; and what the stream thread tells, given to whom it concerns."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from msgspec.structs import replace

from services.jetstream_node.accounts import Account, Books, Consumer, Stream
from services.jetstream_node.advisories import Advisory, about_leader, domain_leader_elected
from services.jetstream_node.answers_loop import Answers
from services.jetstream_node.api.cluster_calls import ClusterCalls
from services.jetstream_node.api.consumer_calls import ConsumerCalls
from services.jetstream_node.api.desk import Desk
from services.jetstream_node.api.import_call import ImportCall
from services.jetstream_node.api.rescue_call import RescueCall
from services.jetstream_node.api.stream_calls import StreamCalls
from services.jetstream_node.api_loop import REQUEST_TAG, ApiLoop
from services.jetstream_node.assigning import Assigning
from services.jetstream_node.backup.backup_loop import Backups
from services.jetstream_node.capacity import Capacity
from services.jetstream_node.colleagues_loop import Colleagues
from services.jetstream_node.copying.copying_loop import Copying
from services.jetstream_node.errands import Errands
from services.jetstream_node.foundation import Foundation, cluster_subjects
from services.jetstream_node.health_loop import Health
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.interest_loop import InterestWatches
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.lifecycle import Lifecycle
from services.jetstream_node.meta.list_loop import StreamList
from services.jetstream_node.meta.machine import Change, StreamRow
from services.jetstream_node.nodes.cluster_block import Surroundings, meta_cluster
from services.jetstream_node.nodes.hello import Hello
from services.jetstream_node.nodes.maintenance import Maintenance
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.nodes.roster import Roster
from services.jetstream_node.notes import Notes
from services.jetstream_node.responsibility_loop import Responsibility
from services.jetstream_node.showing import Showing
from services.jetstream_node.streams_loop import StreamKeeping
from services.jetstream_node.system_loop import SystemLoop
from services.jetstream_node.views import jsz
from services.jetstream_node.views.groupz import GroupReporter
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.operations import Incident
from services.shared.engine.streams import META, PACKET
from services.shared.member.server_info import server_info
from services.shared.runtime.role_plan import Identity
from services.shared.telemetry.release import STORE_FORMAT_MAX
from services.shared.wire.internal_subjects import HELLO

HELLO_TAG: Final = 4 << 32
"""What other nodes say of themselves has this tag."""
ASK_TAG: Final = 5 << 32
"""What they ask has this one."""


class Assembly:
    """All of them. `publish` sends a message in an account: subject, reply, body; `tell` an advisory.

    `alone`: there is no cluster. `expected` is how many nodes there should be, `turns` lets changes of the list of streams
    be judged one after another.
    """

    def __init__(
        self, foundation: Foundation, options: Options, settings: JetStreamOptions, *, identity: Identity,
        accounts: dict[int, Account], cluster: str, publish: Callable[[int, bytes, bytes, bytes], None],
        tell: Callable[[int, Advisory], None], expected: Callable[[], int], turns: AbstractAsyncContextManager[Any],
        alone: bool, now: Callable[[], str] = str,
    ) -> None:  # fmt: skip
        thread, log, domain = foundation.thread, foundation.log, settings.domain
        name = identity.server_name
        self.books = Books(accounts)
        self._subjects = cluster_subjects(options)
        self.account = next((account for account in accounts.values() if account.is_system), None)
        """The system account, in which nodes talk to each other."""
        self.leaders = Leaders(foundation.file.number)
        self.keeping = StreamKeeping(
            thread,
            number=foundation.numbers.number,
            domain=domain,
            payload_bytes_max=options.max_payload_bytes,
            log=log,
        )
        self.streams = StreamList(self.keeping, foundation.directory, keys=foundation.keys, follow=self._follow)
        self.streams.may_store = lambda: self.hosting.is_idle()

        def send(*message: Any) -> None:
            foundation.engine.publish([message])

        self.answers = Answers(self.keeping, publish=foundation.engine.publish)
        self.copying = Copying(self.keeping, self.answers, domain=domain)
        self.interest = InterestWatches(self.keeping)
        self.backups = Backups(
            self.keeping, publish=send, tell=tell, interest=self.interest, max_payload=options.max_payload_bytes,
            # The directory of an encrypted store must not see plaintext.
            start=self.keeping.origin, spool_directory=None if settings.encryption_key else foundation.directory,
        )  # fmt: skip
        self.lifecycle = Lifecycle(self.keeping, domain=domain, copying=self.copying, tell=tell)
        self.hosting = Hosting(
            self.streams.machine, self.books, self.keeping, lifecycle=self.lifecycle, leaders=self.leaders,
            settled=self._settled, headed=self._headed, catch_up=self.catch_up, leader_term=self._leader_term, log=log,
        )  # fmt: skip
        own = Hello(
            number=thread.me[0], life=thread.me[1], start=self.keeping.origin, name=name or identity.server_id,
            server_id=identity.server_id, cluster=cluster, domain=domain, tags=options.server_tags,
            memory_bytes=foundation.memory_bytes, file_bytes=foundation.file_bytes, store_format_max=STORE_FORMAT_MAX,
        )  # fmt: skip
        self.nodes = Nodes(
            thread, foundation.file, Roster(own), leaders=self.leaders, streams=self.streams, alone=alone,
            say=self._say, expected=expected, log=log,
        )  # fmt: skip
        self._engine = foundation.engine
        self._publish = publish
        self._tell = tell
        around = Surroundings(
            cluster=cluster, system_account=self.account.name if self.account else "", name_of=self.nodes.name_of
        )
        self._showing = showing = Showing(
            self.keeping, self.copying, self.leaders, domain=domain, name=own.name, around=None if alone else around
        )
        errands = Errands(self.books, self.keeping, self.streams, showing)
        self.colleagues = Colleagues(
            self.answers, errands, leaders=self.leaders, streams=self.streams, hosting=self.hosting,
            system=self.account, publish=self.say, present=lambda: [hello.number for hello in self.nodes.present()],
            subjects=self._subjects, meta_id=lambda: foundation.file.meta_id,
        )  # fmt: skip
        self.assigning = Assigning(
            self.streams, self.nodes, self.colleagues, books=self.books, tell=tell, alone=alone,
            unique_tag=settings.unique_tag, leaders=self.leaders,
        )  # fmt: skip
        self.nodes.begin = self._lead_all
        self.nodes.on_admitted = self._add_missing_replicas
        self.nodes.on_new = self._watch_node
        self.nodes.on_conflict = self.hosting.suspend
        self._foundation = foundation
        self._turns = turns
        self._now = now
        self.halt: Callable[[str], None] = log.error
        """Ends the role for good, with this reason."""
        self.capacity = Capacity(
            accounts.values(), memory_bytes=foundation.memory_bytes, file_bytes=foundation.file_bytes,
            limits=settings.limits, alone=alone,
        )  # fmt: skip
        self._stream_calls = StreamCalls(
            self.keeping, self.assigning, self.colleagues, showing=showing, capacity=self.capacity,
            backups=self.backups, turns=turns, options=settings,
        )  # fmt: skip
        self._consumer_calls = ConsumerCalls(
            self.lifecycle, self.keeping, showing=showing, capacity=self.capacity, options=settings
        )
        self._cluster_calls = ClusterCalls(
            self.hosting, self.streams, self.assigning, books=self.books, nodes=self.nodes, leaders=self.leaders,
            turns=turns, options=settings,
        )  # fmt: skip
        imports = ImportCall(self.keeping, max_payload=options.max_payload_bytes)
        self.desk = Desk(
            self._stream_calls, self._consumer_calls, self._cluster_calls, colleagues=self.colleagues, domain=domain,
            rescue=RescueCall(self.keeping, self.nodes, tell=tell, log=log), imports=imports, alone=alone,
        )  # fmt: skip
        self._responsibility = Responsibility(self.keeping, self.leaders, self.hosting, self.nodes)
        self.api = ApiLoop(
            self.desk, accounts, self._responsibility,
            publish=self._answer, tell=tell, domain=domain, server=own.name, handoff_subject=self._subjects.handoff, log=log,
        )  # fmt: skip
        self.health = Health(
            self.keeping, self.books, hosting=self.hosting, nodes=self.nodes, showing=showing, tell=tell,
            directory=foundation.directory, log=log,
        )  # fmt: skip
        self.system = SystemLoop(
            foundation.engine, accounts, self.keeping,
            standing=jsz.Standing(
                server_id=identity.server_id, leader=own.name, settings=settings,
                store_dir=foundation.directory, memory_bytes=foundation.memory_bytes, file_bytes=foundation.file_bytes,
            ),
            showing=showing, leaders=self.leaders, nodes=lambda: self.streams.machine.nodes,
            info=server_info(options, identity), health=self.health,
            reporter=GroupReporter(self.keeping, self.streams.machine, self.nodes, self.leaders, self.health),
            maintenance=Maintenance(self.streams.machine, self.nodes, self.leaders, self.hosting, self.colleagues),
        )  # fmt: skip
        self.notes = Notes(self.books, self.lifecycle, self.copying, tell=tell, log=log)
        self.follow(settings)

    def follow(self, settings: JetStreamOptions) -> None:
        """Applies the settings that a reload may change."""
        self._stream_calls.options = self._consumer_calls.options = self._cluster_calls.options = settings
        self.capacity.limits = settings.limits
        memory_bytes = settings.max_memory_bytes if settings.max_memory_bytes >= 0 else self._foundation.memory_bytes
        file_bytes = settings.max_file_bytes if settings.max_file_bytes >= 0 else self._foundation.file_bytes
        self.capacity.memory_bytes, self.capacity.file_bytes = memory_bytes, file_bytes
        self.nodes.roster.own = replace(self.nodes.roster.own, memory_bytes=memory_bytes, file_bytes=file_bytes)
        self.system.follow(settings, memory_bytes=memory_bytes, file_bytes=file_bytes)
        self._foundation.thread.allow(None, memory_bytes=memory_bytes, file_bytes=file_bytes)

    def listen_to_nodes(self) -> None:
        """Hears the other nodes from now on."""
        if self.account is not None:
            system = self.account.number
            self.keeping.subscribe(
                [
                    (system, self._subjects.raft(self.leaders.me), "", PACKET),
                    (system, HELLO, "", HELLO_TAG),
                    (system, self._subjects.rpc, "", ASK_TAG),
                    (system, self._subjects.handoff, "", REQUEST_TAG),
                ]
            )

    def _watch_node(self, number: int) -> None:
        """Interest in a node's Raft subject ends as soon as its process or the route to it does."""
        if self.account is not None:
            self.interest.watch(
                self.account.number,
                self._subjects.raft(number),
                lambda interested: self.nodes.announce() if interested else self.nodes.lost(number),
            )

    async def hand_over(self, *, within_s: float) -> None:
        """Has other nodes lead what this one does, as far as there are any."""
        led = [row.group for row in self.streams.machine.by_group.values() if len(row.hosts) > 1]
        led = [group for group in (*led, META) if self.leaders.is_me(group)]
        if len(self.nodes.present()) == 1:
            return
        for group in led:
            self.hosting.hand_over(group, 0)
        await self.hosting.handed_over(led, within_s=within_s)

    def say(self, account: int, subject: bytes, body: bytes) -> None:
        """Sends a message that nobody answers."""
        self._publish(account, subject, b"", body)

    def _answer(self, account: int, subject: bytes, headers: bytes, body: bytes) -> None:
        self._engine.publish([(account, subject, b"", len(headers), headers + body)])

    def _say(self, hello: bytes) -> None:
        if self.account is not None:
            self.say(self.account.number, HELLO.encode(), hello)

    # What the stream thread tells.

    def take_entry(self, index: int, entry: dict[str, Any]) -> Change | None:
        """See `Listener`."""
        change = self.streams.take_entry(index, entry)
        self._check_format()
        return change

    def take_state(self, index: int, state: str) -> None:
        """See `Listener`."""
        self.streams.take_state(index, state)
        self._check_format()

    def _check_format(self) -> None:
        if problem := self.streams.format_problem():
            self.halt(f"Can't run JetStream: {problem}")

    def take_role(self, group: int, role: str, leader: int, term: int) -> None:
        """See `Listener`."""
        self.leaders.take(group, leader, term=term)
        if group == META:
            self.nodes.take_leader(role)
        else:
            self.hosting.take_role(group, role)

    def take_members(self, group: int, order: int) -> None:
        """See `Listener`."""
        if group != META:
            self.hosting.take_members(group, order)

    def take_incident(self, group: int, incident: Incident) -> None:
        """See `Listener`."""
        match incident.what:
            case "checkpoint_wanted":
                self.streams.store()
            case "diverged":
                self.nodes.has_diverged = True
            case "unknown_format":
                self.halt(
                    f"JetStream entry {incident.index} of group {group} has an unknown format version; upgrade this node"
                )
            case _:
                self.health.report(group, incident)

    def take_note(self, group: int, note: Mapping[str, Any]) -> None:
        """See `Listener`. All who have a stream notice the same: its leader tells."""
        if self.leaders.is_me(group):
            self.notes.take(group, note)

    def _follow(self, change: Change) -> None:
        self.books.follow(change)
        self.hosting.follow(change)
        self.nodes.note_data()

    async def _headed(self, account: Account, stream: Stream, consumers: Collection[Consumer], leads: bool) -> None:
        """See `Hosting`. Who leads no longer has something to tell only where too few are left to choose another one."""
        present, peers = {hello.number for hello in self.nodes.present()}, stream.row.peers
        if not leads and 2 * sum(peer in present for peer in peers) > len(peers):
            return
        for consumer in (None, *consumers):
            cluster = (await self._showing.cluster(stream, consumer)).get("cluster", {})
            if "replicas" in cluster and leads == ("leader" in cluster):
                name = consumer.name if consumer else ""
                self._tell(account.number, about_leader(account.name, stream.name, cluster, consumer=name))

    async def _add_missing_replicas(self) -> None:
        if self.assigning.lacks_replicas():
            async with self._turns:
                await self.assigning.add_missing_replicas(now=self._now())

    async def _lead_all(self) -> None:
        """This node leads all others from now on."""
        await self.assigning.abandon_backups(self.keeping.origin)
        for number in list(self.streams.machine.removed):
            async with self._turns:
                await self.assigning.evacuate(number, gone=True, now=self._now())
        if self._showing.around is not None and self.account is not None:
            view = await self.keeping.group_view(META)
            cluster = meta_cluster(self._showing.around, view, nodes=self.streams.machine.nodes)
            if "leader" in cluster:
                self._tell(self.account.number, domain_leader_elected(cluster))

    async def catch_up(self) -> None:
        """Ends when this node has followed all that was committed before. Raises Refusal when nobody leads all nodes."""
        await self.colleagues.commit({"nothing": {}})
        self._responsibility.informed.set()

    async def _leader_term(self, group: int) -> int:
        term: int = (await self.colleagues.of_leader(group, {"term": {}}))["term"]
        return term

    async def _settled(self, row: StreamRow) -> None:
        about: Mapping[str, Any] = {"account": row.account, "name": row.config["name"], "order": row.order}
        await self.colleagues.commit({"settled": about})
