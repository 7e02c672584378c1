"""Publishes the role's responses, advisories and messages to peers, with few wake-ups of the engine's threads."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final

import trio

from natsfleet.jetstream_node.streams.advisories import Advisory
from natsfleet.jetstream_node.transport.requester import NUID_CHARS, generate_token
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.wire.internal_subjects import ClusterSubjects
from natsfleet.shared.wire.times import rfc3339


class WakeupBatcher(trio.abc.Instrument):
    """A wake-up leads to an fsync, or wakes the router and the client in turn. That costs more than a cheap request."""

    def __init__(self, engine: ForwardingEngine) -> None:
        self._engine = engine
        self._is_installed = False
        self._is_holding = False
        self._deferred: list[Callable[[], None]] = []

    def hold(self) -> None:
        """Delay all publishes and subscriptions until the end of this turn. They keep their order."""
        if not self._is_holding:
            self._install()
            self._is_holding = True
            self._engine.hold_commands(True)

    def defer(self, submit: Callable[[], None]) -> None:
        """Call `submit`, which must not fail, at the end of this turn."""
        self._install()
        self._deferred.append(submit)

    def _install(self) -> None:
        if not self._is_installed:
            self._is_installed = True
            trio.lowlevel.add_instrument(self)

    def before_io_wait(self, timeout: float) -> None:
        """End the turn."""
        if self._is_holding:
            self._is_holding = False
            self._engine.hold_commands(False)
        if self._deferred:
            deferred, self._deferred = self._deferred, []
            for submit in deferred:
                submit()


class Publisher:
    """Publishes through the engine. The `system` account, if there is one, carries the cluster's `subjects`."""

    def __init__(self, engine: ForwardingEngine, subjects: ClusterSubjects, *, system: int | None, domain: str) -> None:
        self._engine = engine
        self._domain = domain
        self.subjects: Final = subjects
        self.system: Final = system

    def publish(
        self, account: int, subject: bytes, body: bytes = b"", *, headers: bytes = b"", reply: bytes = b""
    ) -> None:
        """Publish a message in an account."""
        self._engine.publish([Message(account, subject, body, reply, headers)])

    def publish_all(self, messages: Sequence[Message]) -> None:
        """Publish several messages with one wake-up of the forwarding thread."""
        self._engine.publish(messages)

    def broadcast(self, subject: str, body: bytes) -> None:
        """Publish in the system account. Without one there are no peers to inform."""
        if self.system is not None:
            self.publish(self.system, subject.encode(), body)

    def advise(self, account: int, advisory: Advisory) -> None:
        """Publish an advisory in an account, and in the system account if it asks for a copy there."""
        for target in (account, self.system) if advisory.account and self.system is not None else (account,):
            body = advisory.encode(
                advisory_id=generate_token(NUID_CHARS),
                timestamp=rfc3339(time.time_ns()),
                domain=self._domain,
                in_system=target != account,
            )
            self.publish(target, advisory.subject.encode(), body)
