"""The books: which accounts may have streams, which streams and consumers there are.

What a stream holds is the stream thread's; here is what requests are judged by. Streams are those of the list, the same on
every node; their consumers are known where the stream is served.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from services.jetstream_node.configs import Config
from services.jetstream_node.meta.machine import Change, StreamRow
from services.jetstream_node.streams.config import stream_config
from services.jetstream_node.streams.subject_index import SubjectIndex
from services.shared.config.options.accounts import AccountJetStream


class Consumer:
    """A consumer of a stream. `watch` is the number by which it hears of interest in its deliver subject, or 0."""

    __slots__ = ("config", "created", "name", "watch")

    def __init__(self, name: str, config: Config, created: str, watch: int = 0) -> None:
        self.name = name
        self.config = config
        self.created = created
        self.watch = watch


class Stream:
    """A stream: what the list says of it, its whole configuration, and where it is served its consumers.

    `coming` are those that are being made: limits count them, and they may not get into each other's way.
    """

    __slots__ = ("coming", "config", "consumers", "row")

    def __init__(self, row: StreamRow) -> None:
        self.consumers: dict[str, Consumer] = {}
        self.coming: dict[str, Config] = {}
        self.follow(row)

    def follow(self, row: StreamRow) -> None:
        """The list says something else of it."""
        self.row = row
        self.config: Config = stream_config(row.config)

    @property
    def name(self) -> str:
        """Its name, which never changes."""
        name: str = self.config["name"]
        return name

    def consumers_but(self, name: str) -> Iterable[Config]:
        """The configurations of all other consumers, also of those that are being made."""
        yield from (consumer.config for consumer in self.consumers.values() if consumer.name != name)
        yield from (config for other, config in self.coming.items() if other not in (name, *self.consumers))

    @property
    def group(self) -> int:
        """Its group in the log, which never changes."""
        return self.row.group

    @property
    def created(self) -> str:
        """When it was made, as answers have it."""
        return self.row.created


class Account:
    """An account, with the streams that it has. `limits` is None where it may have none."""

    __slots__ = ("errors", "is_system", "limits", "name", "number", "requests", "streams", "subjects")

    def __init__(self, name: str, number: int, *, is_system: bool, limits: AccountJetStream | None) -> None:
        self.name = name
        self.number = number
        self.is_system = is_system
        self.limits = limits
        self.streams: dict[str, Stream] = {}
        self.subjects = SubjectIndex()
        self.requests = 0
        self.errors = 0

    def rivals(self, config: Config) -> list[Config]:
        """The configurations of the streams whose subjects may overlap with those of a new one."""
        return [self.streams[name].config for name in self.subjects.candidates(config["subjects"])]

    def reserved(self, storage: str) -> int:
        """Bytes that streams of this kind of storage may take on all nodes together, where they say so."""
        configs = [stream.config for stream in self.streams.values() if stream.config["storage"] == storage]
        return sum(max(config["max_bytes"], 0) * config["num_replicas"] for config in configs)


class Books:
    """All accounts by number, and their streams by group. Streams follow the list of them (`MetaMachine`)."""

    __slots__ = ("accounts", "by_group")

    def __init__(self, accounts: dict[int, Account]) -> None:
        self.accounts = accounts
        self.by_group: dict[int, tuple[Account, Stream]] = {}

    def enter(self, rows: Iterable[StreamRow]) -> None:
        """Accounts have come: takes in those of these streams that are theirs."""
        for row in rows:
            if row.group not in self.by_group:
                self.follow(Change(None, row))

    def follow(self, change: Change) -> None:
        """A stream came, changed or went. Streams of accounts that are not there are left out."""
        row = change.after or change.before
        account = next((each for each in self.accounts.values() if row is not None and each.name == row.account), None)
        if account is None or row is None:
            return
        name = row.config["name"]
        if name in account.streams:
            account.subjects.remove(name, account.streams[name].config["subjects"])
        if change.after is None:
            account.streams.pop(name, None)
            self.by_group.pop(row.group, None)
        elif row.group in self.by_group:
            self.by_group[row.group][1].follow(row)
        else:
            stream = account.streams[name] = Stream(row)
            self.by_group[row.group] = account, stream
        if name in account.streams:
            account.subjects.add(name, account.streams[name].config["subjects"])


def limits_shown(limits: AccountJetStream) -> dict[str, Any]:
    """What answers have of the limits."""
    return {
        "max_memory": limits.max_memory_bytes,
        "max_storage": limits.max_file_bytes,
        "max_streams": limits.max_streams,
        "max_consumers": limits.max_consumers,
        "max_ack_pending": limits.max_ack_pending,
        "memory_max_stream_bytes": limits.memory_max_stream_bytes,
        "storage_max_stream_bytes": limits.file_max_stream_bytes,
        "max_bytes_required": limits.max_bytes_required,
    }
