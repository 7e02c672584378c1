"""The servers under measurement: their accounts, their Raft terms, and a saved copy of their stores."""

from __future__ import annotations

import contextlib
import os
import shutil
import urllib.error
import urllib.parse
from collections.abc import Callable, Collection, Mapping
from http import HTTPStatus
from typing import Literal, TypeAlias

import msgspec

from bench.jetstream.deployment import Deployment
from bench.kit.long_steps import LongSteps, configure_stall_detector
from bench.kit.probe import Series
from bench.kit.servers import LaunchSpec, Server
from bench.shapes import probe
from bench.shapes.answers import WrongAnswerError
from bench.shapes.connection import Connection
from bench.shapes.shapes import STREAM

ACCOUNT, USER, SYSTEM_USER = "SHAPED", "shaped", "system"
_OTHER_ACCOUNT, _SYSTEM_ACCOUNT = "OTHER", "SYS"
_CONFIG = f"""accounts {{
  {ACCOUNT} {{ jetstream: enabled, users: [ {{ user: {USER}, password: {USER} }} ] }}
  {_OTHER_ACCOUNT} {{ jetstream: enabled, users: [ {{ user: {probe.USER}, password: {probe.USER} }} ] }}
  {_SYSTEM_ACCOUNT} {{ users: [ {{ user: {SYSTEM_USER}, password: {SYSTEM_USER} }} ] }}
}}
system_account: {_SYSTEM_ACCOUNT}
no_auth_user: {USER}
"""
_OTHER_STREAMS = ("P0", "P1", "P2", "P3")
_META_GROUP = "_meta_"

GroupKind: TypeAlias = Literal["meta", "stream", "other"]
"""The meta group, the group of the measured stream, or those of the other account."""


class RaftGroup(msgspec.Struct, frozen=True):
    """A Raft group, by the names that `/raftz` uses."""

    kind: GroupKind
    account: str
    name: str


class _RaftStatus(msgspec.Struct, frozen=True):
    term: int = 0


class Nodes:
    """One server, or a cluster of `replicas`, with the other account's streams. Use as a context manager."""

    def __init__(self, launch: LaunchSpec, *, replicas: int, timeout_s: float) -> None:
        self.replicas = replicas
        self.timeout_s = timeout_s
        self._groups: list[RaftGroup] = []
        self._long_steps = LongSteps()
        config = _CONFIG + configure_stall_detector(launch)
        with contextlib.ExitStack() as stack:
            self.deployment = stack.enter_context(Deployment(launch, replicas=replicas, config=config, monitored=True))
            self._create_other_streams()
            self._cleanup = stack.pop_all()
        self._saved = self.deployment.directory / "saved"

    def __enter__(self) -> Nodes:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def connect(self, user: str = USER, *, node: int = 0) -> Connection:
        """Connect to a node."""
        return Connection(self.deployment.server(node).load_port, user=user, timeout_s=self.timeout_s)

    def named(self, name: str) -> Server:
        """Return the member of the cluster that has this name."""
        return self.deployment.server(int(name.removeprefix("n")))

    def list_probe_series(self) -> list[Series]:
        """Return the other account's requests."""
        return probe.list_series([server.load_port for server in self.deployment.servers], _OTHER_STREAMS)

    def processes(self) -> tuple[int, ...]:
        """Return the PIDs of all servers' processes."""
        return self.deployment.processes()

    def is_whole(self) -> bool:
        """Return whether all servers are running."""
        return all(server.alive() for server in self.deployment.servers)

    def watch_elections(self) -> Callable[[], Collection[GroupKind]]:
        """Return a function that names the kinds of group that have had an election since this call."""
        groups = self.list_groups() if self.is_whole() else []
        terms = self.read_terms(groups)
        return lambda: {group.kind for group, term in self.read_terms(groups).items() if term > terms[group]}

    def take_long_steps(self) -> tuple[str, ...]:
        """Return what natsfleet's stall detector has logged since the previous call."""
        return self._long_steps.take(self.deployment.servers)

    def save(self) -> None:
        """Stop the servers, copy their stores, and start them again."""
        for server in self.deployment.servers:
            server.stop(self.timeout_s)
        # By its `stamp`, a natsfleet node would notice the copy and recover as it does from a lost quorum. That is not
        # needed, because all nodes return to the same moment.
        shutil.copytree(self.deployment.store, self._saved, ignore=shutil.ignore_patterns("stamp"))
        self._start()

    def restore(self) -> None:
        """Kill the servers, and start them on the stores that `save` copied."""
        for server in self.deployment.servers:
            server.kill()
        shutil.rmtree(self.deployment.store)
        shutil.copytree(self._saved, self.deployment.store)
        self._start()

    def list_groups(self) -> list[RaftGroup]:
        """Return the groups whose elections count, which are none without a cluster."""
        if self.replicas == 1:
            return []
        groups = [RaftGroup("meta", _SYSTEM_ACCOUNT, _META_GROUP), *self._groups]
        with self.connect() as connection, contextlib.suppress(WrongAnswerError):  # the stream may not exist
            groups.append(RaftGroup("stream", ACCOUNT, connection.call(f"STREAM.INFO.{STREAM}").cluster.raft_group))
        return groups

    def read_terms(self, groups: list[RaftGroup]) -> Mapping[RaftGroup, int]:
        """Return the highest term that a running node has for each group, or 0 if none has the group."""
        running = [number for number, server in enumerate(self.deployment.servers) if server.alive()]
        return {group: max((self._read_term(number, group) for number in running), default=0) for group in groups}

    def _read_term(self, number: int, group: RaftGroup) -> int:
        query = urllib.parse.urlencode({"acc": group.account, "group": group.name})
        try:
            page = self.deployment.fetch(number, f"/raftz?{query}", self.timeout_s)
        except urllib.error.HTTPError as error:
            if error.code == HTTPStatus.NOT_FOUND:
                return 0
            raise
        accounts = msgspec.json.decode(page, type=dict[str, dict[str, _RaftStatus]])
        return max((groups[group.name].term for groups in accounts.values() if group.name in groups), default=0)

    def _start(self) -> None:
        os.sync()  # Otherwise the servers' fsyncs would wait for the copy of a store.
        for server in self.deployment.servers:
            server.start(self.timeout_s)
        for number in range(self.replicas):
            self.deployment.wait_healthy(number, self.timeout_s)
        self._spread_other_leaders()

    def _create_other_streams(self) -> None:
        with self.connect(probe.USER) as connection:
            for name in _OTHER_STREAMS:
                connection.poll(f"STREAM.CREATE.{name}", fields={"name": name, "num_replicas": self.replicas})
        self._spread_other_leaders()

    def _spread_other_leaders(self) -> None:
        """Let every node lead one of the other account's streams, so that a stall of any node shows."""
        if self.replicas == 1:
            return
        self._groups = []
        with self.connect(probe.USER) as connection:
            for number, name in enumerate(_OTHER_STREAMS):
                wanted, call = f"n{number % self.replicas}", f"STREAM.INFO.{name}"
                while (
                    group := connection.poll(call, lambda i: i.cluster.is_complete(self.replicas)).cluster
                ).leader != wanted:
                    with contextlib.suppress(WrongAnswerError):
                        connection.call(f"STREAM.LEADER.STEPDOWN.{name}", {"placement": {"preferred": wanted}})
                self._groups.append(RaftGroup("other", _OTHER_ACCOUNT, group.raft_group))
