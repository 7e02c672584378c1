"""The non-blocking control channel between the supervisor and a role, over a Unix stream socket.

A frame is a four-byte length and a pickled record; both ends run the same program and trust each other. Commands and
results are never dropped while both processes are alive. Log lines are dropped and counted if the reader falls behind.
The supervisor polls the descriptor itself, and trio roles use `control_task`.
"""

from __future__ import annotations

import copyreg
import os
import pickle
import select
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.option_edits import EditedOptions, OptionEdits, list_edits, without_lists
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.telemetry.log import NOTHING, About, Level, Logger

if TYPE_CHECKING:
    from natsfleet.shared.config.jwt.account_changes import AccountChanges
    from natsfleet.shared.config.options.accounts import AccountOptions
    from natsfleet.shared.wire.site_settings import ToHub, ToSite

FRAME_BYTES_MAX: Final = 256 * 1024 * 1024
LOG_PENDING_BYTES_MAX: Final = 1024 * 1024
FINISH_TIMEOUT_S: Final = 1.0
"""How long an exiting role waits for the supervisor to take its last records."""
READ_BYTES: Final = 256 * 1024
"""More than a Unix socket buffers by default, so that a busy role takes all that waits each time it gets to read."""
LENGTH_BYTES: Final = 4
OPENING_TIMEOUT_S: Final = 10
"""The longest time for which a starting node lets clients wait for its streams. Large streams may take longer to open."""


class Start(Struct, frozen=True, kw_only=True):
    """Supervisor to role: the role's plan. Sent first, along with its sockets (see `plan_transfer`)."""

    plan: RolePlan


class Stop(Struct, frozen=True, kw_only=True):
    """Supervisor to role: shut down gracefully. The process is killed after `grace_ns`."""

    grace_ns: int


class LameDuck(Struct, frozen=True, kw_only=True):
    """Supervisor to role: close the client listeners, drain clients, then send `Finished`."""


class PrepareStop(Struct, frozen=True, kw_only=True):
    """Supervisor to router: close the listeners, end the MQTT sessions while JetStream still runs, then send `Finished`."""

    timeout_ns: int


class Reload(Struct, frozen=True, kw_only=True):
    """Supervisor to role: apply these options and reread referenced files.

    If `changes` is set, nothing else differs from the previous options, and no file is read.
    """

    options: Options
    loaded_at_ns: int
    changes: AccountChanges | None = None
    only_certificates: bool = False
    """The configuration file has not been read again."""

    @property
    def only_accounts(self) -> bool:
        return self.changes is not None


class CatchUp(Struct, frozen=True, kw_only=True):
    """Supervisor to a further router: all roles have applied a reload, so wait for what the first router has sent.

    Acknowledged like `Reload`.
    """

    loaded_at_ns: int


class ChangeAccounts(Struct, frozen=True, kw_only=True):
    """Supervisor to role: apply these account changes. Acknowledged like `Reload`."""

    changes: AccountChanges
    loaded_at_ns: int


class ReloadOutcome(Struct, frozen=True, kw_only=True):
    """Supervisor to role: the result of `RequestReload` or `ApplyJwts`. `error` is empty if all roles applied it."""

    request_id: int
    error: str = ""


class StreamsReady(Struct, frozen=True, kw_only=True):
    """jetstream_node to router, through the supervisor: the streams are open, except for those of these accounts."""

    opening_accounts: tuple[str, ...] = ()


class ReloadRejections(Struct, frozen=True, kw_only=True):
    """Supervisor to router: why changed certificate files and the last reload were rejected, or empty strings."""

    certificate_error: str = ""
    reload_error: str = ""


class Ready(Struct, frozen=True, kw_only=True):
    """Role to supervisor: startup is complete. `ports` lists ports that the role opened itself.

    `problem` says why the role is running without doing its work, if that is so.
    """

    ports: Mapping[str, int] = field(default_factory=dict)
    problem: str = ""


class LogLine(Struct, frozen=True, kw_only=True):
    """Role to supervisor: a log line."""

    level: Level
    text: str
    about: About = NOTHING


class LinesDropped(Struct, frozen=True, kw_only=True):
    """Role to supervisor: `count` log lines were dropped because the channel was full."""

    count: int


class RequestReload(Struct, frozen=True, kw_only=True):
    """Role to supervisor: a system request asked for a config reload."""

    request_id: int


class ReceivedFromHub(Struct, frozen=True, kw_only=True):
    """Router to supervisor: a message from the hub of this enrolled site."""

    message: ToSite


class SendToHub(Struct, frozen=True, kw_only=True):
    """Supervisor to router: a message for that hub. With `needs_new_link`, only a new connection may carry it."""

    message: ToHub
    needs_new_link: bool = False


class ApplyJwts(Struct, frozen=True, kw_only=True):
    """Resolver to supervisor: apply these JWTs, keyed by account. An empty token removes the account."""

    request_id: int
    tokens: Mapping[str, str]
    parsed: tuple[AccountOptions, ...] = ()
    """The accounts of those JWTs that the resolver has already verified."""


class LookupAccount(Struct, frozen=True, kw_only=True):
    """Router or jetstream_node to resolver, via the supervisor: an account that is not loaded is needed."""

    account: str


class AccountLookupDone(Struct, frozen=True, kw_only=True):
    """Resolver to routers, via the supervisor: the lookup finished, and the account is loaded if it was found."""

    account: str


class ReloadAck(Struct, frozen=True, kw_only=True):
    """Role to supervisor: the `Reload` with this timestamp was applied, or rejected and logged."""

    loaded_at_ns: int


class Failed(Struct, frozen=True, kw_only=True):
    """Role to supervisor: startup failed permanently. The node logs `text` as `[FTL]` and exits."""

    text: str


class Finished(Struct, frozen=True, kw_only=True):
    """Role to supervisor: lame duck mode has closed all clients, or `PrepareStop` is done."""


def _read_only(fields: dict[str, str]) -> MappingProxyType[str, str]:
    return MappingProxyType(fields)


def _reduce_proxy(
    proxy: MappingProxyType[str, str],
) -> tuple[Callable[[dict[str, str]], MappingProxyType[str, str]], tuple[dict[str, str]]]:
    return _read_only, (dict(proxy),)


copyreg.pickle(MappingProxyType, _reduce_proxy)  # Options contain read-only mappings, which pickle rejects by default.

ToRole = (
    Start
    | Stop
    | LameDuck
    | PrepareStop
    | Reload
    | ChangeAccounts
    | CatchUp
    | ReloadOutcome
    | StreamsReady
    | ReloadRejections
    | SendToHub
    | LookupAccount
    | AccountLookupDone
)
ToSupervisor = (
    Ready
    | StreamsReady
    | LogLine
    | LinesDropped
    | RequestReload
    | ReceivedFromHub
    | ApplyJwts
    | LookupAccount
    | AccountLookupDone
    | ReloadAck
    | Failed
    | Finished
)


class ChannelClosedError(Exception):
    """The other process closed the channel or sent an invalid frame."""


class ControlChannel:
    """One end of the channel. Takes ownership of the descriptor and makes it non-blocking.

    `on_pending` is called when data is left unsent. The owner should then wait for writability and call `flush`.

    Both ends remember the options that passed last, so that a `Reload` carries only the users and accounts that differ.
    A role passes the `options` of its plan, which it has received before it had a channel.
    """

    __slots__ = ("_dropped", "_edited", "_finish_deadline", "_in", "_options", "_out", "_out_lock", "fd", "on_pending")

    def __init__(self, fd: int, options: Options | None = None) -> None:
        os.set_blocking(fd, False)
        self._options = options or Options()
        self._edited: EditedOptions | None = None
        self.fd = fd
        self.on_pending: Callable[[], None] | None = None
        self._in = bytearray()
        self._out = bytearray()
        self._out_lock = threading.RLock()
        self._dropped = 0
        self._finish_deadline = 0.0

    @property
    def has_pending(self) -> bool:
        """Whether there is unsent data."""
        return bool(self._out)

    def send(self, record: ToRole | ToSupervisor) -> None:
        """Queue a record and flush. If the peer has exited, only `receive` reports it.

        Account lookups come in thousands after a restart, so they wait for the next flush and share one write.
        """
        with self._out_lock:
            self._out += self._encode_reload(record) if isinstance(record, Reload) else encode_record(record)
        if isinstance(record, Start):
            self._options = record.plan.options
        if not isinstance(record, LookupAccount | AccountLookupDone):
            self.flush()
        elif self.on_pending is not None:
            self.on_pending()

    def _encode_reload(self, reload: Reload) -> bytes:
        frames = b"".join(map(encode_record, list_edits(self._options, reload.options)))
        frames += encode_record(replace(reload, options=without_lists(reload.options)))
        self._options = reload.options
        return frames

    def send_log(self, level: Level, text: str, about: About = NOTHING) -> None:
        """Send a log line, or count it as dropped if the send buffer is full."""
        if len(self._out) > LOG_PENDING_BYTES_MAX:
            self._dropped += 1
            return
        self.send(LogLine(level=level, text=text, about=about))

    def send_log_from_thread(self, level: Level, text: str, about: About = NOTHING) -> None:
        """Like `send_log`, but for any thread. What the channel does not take at once waits for the next `flush`."""
        with self._out_lock, suppress(OSError):
            if len(self._out) <= LOG_PENDING_BYTES_MAX:
                self._out += encode_record(LogLine(level=level, text=text, about=about))
                del self._out[: os.write(self.fd, self._out)]

    def flush(self) -> None:
        """Write as much as possible without blocking. Report dropped lines once the buffer is empty."""
        with self._out_lock:
            self._flush()

    def _flush(self) -> None:
        while self._out or self._dropped:
            if not self._out:
                self._out += encode_record(LinesDropped(count=self._dropped))
                self._dropped = 0
            try:
                sent = os.write(self.fd, self._out)
            except BlockingIOError:
                if self._wait_writable():
                    continue
                if self.on_pending is not None:
                    self.on_pending()
                return
            except (BrokenPipeError, ConnectionResetError):
                self._out.clear()
                return
            del self._out[:sent]

    def finish(self) -> None:
        """Make sends wait from now on, within one deadline. The process is exiting, and unsent records would be lost."""
        self._finish_deadline = time.monotonic() + FINISH_TIMEOUT_S
        self.flush()

    def _wait_writable(self) -> bool:
        if (remaining_s := self._finish_deadline - time.monotonic()) <= 0:
            return False
        poller = select.poll()
        poller.register(self.fd, select.POLLOUT)
        return bool(poller.poll(remaining_s * 1000))

    def receive(self) -> list[ToRole | ToSupervisor]:
        """Return the complete records available now. Raise ChannelClosedError at EOF."""
        try:
            data = os.read(self.fd, READ_BYTES)
        except BlockingIOError:
            return []
        except ConnectionResetError as error:
            raise ChannelClosedError from error
        if not data:
            raise ChannelClosedError
        self._in += data
        return self._take_frames()

    def close(self) -> None:
        os.close(self.fd)

    def _take_frames(self) -> list[ToRole | ToSupervisor]:
        records: list[ToRole | ToSupervisor] = []
        offset = 0
        while len(self._in) - offset >= LENGTH_BYTES:
            length = int.from_bytes(self._in[offset : offset + LENGTH_BYTES])
            if length > FRAME_BYTES_MAX:
                raise ChannelClosedError(f"control frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}")
            end = offset + LENGTH_BYTES + length
            if len(self._in) < end:
                break
            record = decode_record(bytes(self._in[offset + LENGTH_BYTES : end]))
            if isinstance(record, OptionEdits):
                self._edited = self._edited or EditedOptions(self._options)
                self._edited.apply(record)
            else:
                records.append(self._complete_reload(record) if isinstance(record, Reload) else record)
            offset = end
        del self._in[:offset]
        return records

    def _complete_reload(self, reload: Reload) -> Reload:
        edited, self._edited = self._edited, None
        self._options = reload.options if edited is None else edited.complete(reload.options)
        return replace(reload, options=self._options)


def create_logger(plan: RolePlan, channel: ControlChannel | None) -> Logger:
    """Create a role's logger that writes to the supervisor, or to stderr if there is none."""

    def emit(level: Level, text: str, about: About) -> None:
        if channel is not None:
            channel.send_log(level, text, about)
        else:
            os.write(2, f"[{plan.node_pid}] [{level}] {text}\n".encode(errors="replace"))

    return Logger(emit, debug=plan.options.log.debug, trace=plan.options.log.trace)


def encode_record(record: ToRole | ToSupervisor | OptionEdits) -> bytes:
    """Encode a record as a length-prefixed frame."""
    body = pickle.dumps(record, protocol=5)
    return len(body).to_bytes(LENGTH_BYTES) + body


def decode_record(body: bytes) -> ToRole | ToSupervisor | OptionEdits:
    """Decode a frame body."""
    record: ToRole | ToSupervisor | OptionEdits = pickle.loads(body)
    return record
