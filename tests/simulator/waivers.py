"""Decides which acknowledged requests a stream may have lost, as `docs/guarantees.md` allows.

Such a loss is always the end of the stream's log. The checks treat those requests as if they had got no answer.
"""

from __future__ import annotations

from collections.abc import Callable

from tests.faults.history.clients import Recorder
from tests.faults.history.records import NEVER, DeleteMessage, Publish, Purge, Stream
from tests.simulator.cluster import ACCOUNT, Cluster
from tests.simulator.marks import LeftOutError
from tests.simulator.streams import SYNC_INTERVAL_S, Setting

REPLICATION_S = 0.1
"""Without a fault, all replicas have an entry this long after its acknowledgement."""
WAIVED = "may have lost what it has acknowledged"


class Waivers:
    """Follows the faults and the requests of operators in a round, which lasts from the end of one check to the next."""

    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self._cluster, self._settings, self._recorder = cluster, cluster.settings, recorder
        self.on_waived: Callable[[Stream, float], None] | None = None
        self.on_resumed: Callable[[Stream], None] | None = None
        cluster.log.on_error = self._on_error
        self.has_damaged = False
        """A damaged file may go unnoticed beyond the next check."""
        self.waived_streams: set[Stream] = set()
        self.begin_round()

    def begin_round(self) -> None:
        self._first_fault_at = NEVER
        self._crashed: set[str] = set()
        self._unreplicated: set[Stream] = set()
        self._forced: set[Stream] = set()
        self._resumed: set[Stream] = set()
        self._has_wiped = self.has_damaged

    def on_fault(self) -> None:
        self._first_fault_at = min(self._first_fault_at, self._recorder.now())

    def on_crash(self, node: str, *, has_lost_power: bool) -> None:
        """Note that a node may have lost what it had not fsynced."""
        if Setting.STREAM_INTERVAL in self._settings or (has_lost_power and Setting.NODE_INTERVAL in self._settings):
            self._crashed.add(node)

    def on_wipe(self, node: str) -> None:
        """Note that a node may lose any of its data. Raise LeftOutError if another one may have lost its copy too."""
        if self._has_wiped:
            raise LeftOutError("another node may lack its data")
        self._has_wiped = True
        self.on_crash(node, has_lost_power=True)

    def on_damage(self, node: str) -> None:
        self.on_wipe(node)
        self.has_damaged = True

    def on_replicas_given_up(self, stream: Stream, *, is_unreplicated: bool = False) -> None:
        """Note a request that lets a stream without a quorum resume from the replicas that are online."""
        self._forced.add(stream)
        if is_unreplicated:
            self._unreplicated.add(stream)

    def _on_error(self, text: str) -> None:
        """Such a request excuses a loss only if a node reports that the stream has resumed."""
        for stream in self._forced:
            if f"'{ACCOUNT} > {stream.name}' lost its quorum and resumes" in text:
                self._resumed.add(stream)
                self.apply()

    def apply(self) -> None:
        """Forget the acknowledgements so far that may be void."""
        for stream in self._cluster.streams.values():
            if (since := self._find_start(stream)) == NEVER:
                continue
            self._cluster.log.write("script", f"{stream.name} {WAIVED} since {since:.3f}")
            self.waived_streams.add(stream)
            for request in self._recorder.history.requests:
                is_logged = request.stream == stream and isinstance(request.operation, Publish | Purge | DeleteMessage)
                if is_logged and request.succeeded_at > since:
                    request.succeeded_at = NEVER
            self.on_waived(stream, since)
            if stream in self._resumed:
                self.on_resumed(stream)

    def _find_start(self, stream: Stream) -> float:
        if stream in self._resumed and self._has_wiped:
            return 0
        quorum = 1 if stream in self._unreplicated else 2
        if stream.host in self._crashed or (not stream.host and len(self._crashed) >= quorum):
            return self._first_fault_at - SYNC_INTERVAL_S - REPLICATION_S
        return self._first_fault_at - REPLICATION_S if stream in self._resumed else NEVER
