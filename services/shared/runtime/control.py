"""The channel between the supervisor and one role: records over a Unix stream socket, both ends.

Promise: nothing here ever blocks; orders and results are never lost while both processes live, log lines are dropped
(and counted) when the other side does not read. Invariants: a frame is four bytes of length and a pickled record, both
ends run the same program image and trust each other; buffers are bounded. Deliberately absent: waiting. The supervisor
polls the descriptor itself, a trio role uses `control_loop`.
"""

from __future__ import annotations

import copyreg
import os
import pickle
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from services.shared.config.options.node import Options
from services.shared.runtime.role_plan import RolePlan
from services.shared.telemetry.log import Level

if TYPE_CHECKING:
    from services.shared.config.account_changes import AccountChanges

FRAME_BYTES_MAX: Final = 256 * 1024 * 1024
LOG_PENDING_BYTES_MAX: Final = 1024 * 1024
READ_BYTES: Final = 65_536
LENGTH_BYTES: Final = 4


class Start(Struct, frozen=True, kw_only=True):
    """Supervisor: what the role is to do. Comes first, with the sockets beside it (`plan_transfer`)."""

    plan: RolePlan


class Stop(Struct, frozen=True, kw_only=True):
    """Supervisor: end now, politely; the process is killed after `grace_ns`."""

    grace_ns: int


class LameDuck(Struct, frozen=True, kw_only=True):
    """Supervisor: close your client listeners, move clients away, then send `Finished` (operations 4.4)."""


class Reload(Struct, frozen=True, kw_only=True):
    """Supervisor: these options are in force, and files are to be read again (operations 4.2), unless `only_accounts`
    have changed."""

    options: Options
    loaded_at_ns: int
    only_accounts: bool = False


class ChangeAccounts(Struct, frozen=True, kw_only=True):
    """Supervisor: these changes are in force, and nothing else has changed. Answered as a `Reload`."""

    changes: AccountChanges
    loaded_at_ns: int


class ReloadOutcome(Struct, frozen=True, kw_only=True):
    """Supervisor: the answer to `AskReload` and `PutInForce`. `error` is empty when the new options are in force in
    every role."""

    ask_id: int
    error: str = ""


class StreamsReady(Struct, frozen=True, kw_only=True):
    """Supervisor: the role that keeps the node's streams serves. For routers."""


class Ready(Struct, frozen=True, kw_only=True):
    """Role: it truly serves. `ports` names the ports it opened itself, beside those it was given."""

    ports: Mapping[str, int] = field(default_factory=dict)


class LogLine(Struct, frozen=True, kw_only=True):
    """Role: a line for the log."""

    level: Level
    text: str


class LinesDropped(Struct, frozen=True, kw_only=True):
    """Role: so many lines were lost here because the channel was full."""

    count: int


class AskReload(Struct, frozen=True, kw_only=True):
    """Role: a request over the network wants the configuration file read again."""

    ask_id: int


class PutInForce(Struct, frozen=True, kw_only=True):
    """Resolver: JWTs by account that are to be in force; an empty one takes its account away."""

    ask_id: int
    tokens: Mapping[str, str]


class SeekAccount(Struct, frozen=True, kw_only=True):
    """Router: somebody waits for an account that is not in force. The supervisor passes it on to the resolver."""

    account: str


class AccountSought(Struct, frozen=True, kw_only=True):
    """Resolver: the search is over. The supervisor passes it on to routers; where the account was found it is in force."""

    account: str


class TookOver(Struct, frozen=True, kw_only=True):
    """Role: the options of the `Reload` of that time are in force here, or were refused with a line in the log."""

    loaded_at_ns: int


class Failed(Struct, frozen=True, kw_only=True):
    """Role: it can't start, and trying again would not help. The node ends with this text as an `[FTL]` line."""

    text: str


class Finished(Struct, frozen=True, kw_only=True):
    """Role: lame duck mode is over, no client is left; the node may end."""


def _read_only(fields: dict[str, str]) -> MappingProxyType[str, str]:
    return MappingProxyType(fields)


def _reduce_proxy(
    proxy: MappingProxyType[str, str],
) -> tuple[Callable[[dict[str, str]], MappingProxyType[str, str]], tuple[dict[str, str]]]:
    return _read_only, (dict(proxy),)


copyreg.pickle(MappingProxyType, _reduce_proxy)  # options hold read-only mappings, which pickle refuses by itself

ToRole = Start | Stop | LameDuck | Reload | ChangeAccounts | ReloadOutcome | StreamsReady | SeekAccount | AccountSought
ToSupervisor = (
    Ready | LogLine | LinesDropped | AskReload | PutInForce | SeekAccount | AccountSought | TookOver | Failed | Finished
)


class ChannelClosed(Exception):
    """The process at the other end is gone."""


class ControlChannel:
    """One end of the channel; owns the descriptor, which it makes non-blocking.

    `on_pending` is called when bytes are left over that the socket did not take: wait until it is writable, `flush`.
    """

    __slots__ = ("_dropped", "_in", "_out", "fd", "on_pending")

    def __init__(self, fd: int) -> None:
        os.set_blocking(fd, False)
        self.fd = fd
        self.on_pending: Callable[[], None] | None = None
        self._in = bytearray()
        self._out = bytearray()
        self._dropped = 0

    @property
    def has_pending(self) -> bool:
        """Whether bytes wait for the socket to become writable."""
        return bool(self._out)

    def send(self, record: ToRole | ToSupervisor) -> None:
        """Queues the record and writes what the socket takes. Silent when the other end is gone: reading tells."""
        self._out += encode_record(record)
        self.flush()

    def send_log(self, level: Level, text: str) -> None:
        """Sends a log line, or counts it as dropped when too much waits already."""
        if len(self._out) > LOG_PENDING_BYTES_MAX:
            self._dropped += 1
            return
        self.send(LogLine(level=level, text=text))

    def flush(self) -> None:
        """Writes what the socket takes now; tells of dropped lines as soon as there is room."""
        while self._out or self._dropped:
            if not self._out:
                self._out += encode_record(LinesDropped(count=self._dropped))
                self._dropped = 0
            try:
                sent = os.write(self.fd, self._out)
            except BlockingIOError:
                if self.on_pending is not None:
                    self.on_pending()
                return
            except (BrokenPipeError, ConnectionResetError):
                self._out.clear()
                return
            del self._out[:sent]

    def receive(self) -> list[ToRole | ToSupervisor]:
        """The records that have arrived whole; empty when there is nothing now. Raises ChannelClosed at the end."""
        try:
            data = os.read(self.fd, READ_BYTES)
        except BlockingIOError:
            return []
        except ConnectionResetError as error:
            raise ChannelClosed from error
        if not data:
            raise ChannelClosed
        self._in += data
        return self._take_frames()

    def close(self) -> None:
        """Closes the descriptor."""
        os.close(self.fd)

    def _take_frames(self) -> list[ToRole | ToSupervisor]:
        records = []
        offset = 0
        while len(self._in) - offset >= LENGTH_BYTES:
            length = int.from_bytes(self._in[offset : offset + LENGTH_BYTES])
            if length > FRAME_BYTES_MAX:
                raise ChannelClosed(f"a control frame of {length} bytes, at most {FRAME_BYTES_MAX} wanted")
            end = offset + LENGTH_BYTES + length
            if len(self._in) < end:
                break
            records.append(decode_record(bytes(self._in[offset + LENGTH_BYTES : end])))
            offset = end
        del self._in[:offset]
        return records


def encode_record(record: ToRole | ToSupervisor) -> bytes:
    """The record as a frame."""
    body = pickle.dumps(record, protocol=5)
    return len(body).to_bytes(LENGTH_BYTES) + body


def decode_record(body: bytes) -> ToRole | ToSupervisor:
    """The record in the body of a frame."""
    record: ToRole | ToSupervisor = pickle.loads(body)
    return record
