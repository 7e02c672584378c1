"""A simulated site's mirror of the bucket `settings`, with the requests and timeouts of a real one. It does no I/O."""

from __future__ import annotations

import json
import math
import secrets
import time
from collections.abc import Callable
from typing import Final

from natsfleet.shared.wire.edge import format_downward_prefix
from tests.kit.many_sites.frames import Frame, encode_leaf_message

STREAM: Final = "KV_settings"
HEARTBEAT_S: Final = 10
STALL_S: Final = HEARTBEAT_S + 9
REQUEST_TIMEOUTS_S: Final = (1, 2, 4, 8, 15)
GAP_DELAY_S: Final = 0.25


class Mirror:
    """`api` is the prefix of the hub's API. `values` has every message that was stored."""

    def __init__(self, site: str, api: str, send: Callable[[bytes], None]) -> None:
        self.values: list[bytes] = []
        self.inbox: Final = f"_INBOX.{site}"
        self._site = site
        self._api = api
        self._send = send
        self._token = ""
        self._is_open = False
        self._attempts = 0
        self._last_seq = 0
        self._consumer_seq = 0
        self._due_s = math.inf

    @property
    def _deliver(self) -> str:
        return f"{format_downward_prefix(self._site)}.M.{self._token}"

    def on_connected(self) -> None:
        self._is_open, self._attempts, self._token = False, 0, ""
        self._due_s = time.monotonic() + GAP_DELAY_S

    def tick(self, now_s: float) -> None:
        """Ask for a consumer if there is none, or if it is silent. The site must be connected."""
        if now_s < self._due_s:
            return
        self._close()
        self._due_s = now_s + REQUEST_TIMEOUTS_S[self._attempts % len(REQUEST_TIMEOUTS_S)]
        self._token, self._attempts = secrets.token_hex(4), self._attempts + 1
        name = f"JS_MIRROR_{self._site}"
        start = {"deliver_policy": "by_start_sequence", "opt_start_seq": self._last_seq + 1} if self._last_seq else {}
        config = {
            "name": name,
            "deliver_subject": self._deliver,
            "deliver_policy": "all",
            "ack_policy": "none",
            "max_deliver": 1,
            "flow_control": True,
            "idle_heartbeat": HEARTBEAT_S * 10**9,
            "inactive_threshold": 10 * 10**9,
            "direct": True,
            "sourcing": True,
        }
        body = json.dumps({"stream_name": STREAM, "config": config | start}).encode()
        subject = f"{self._api}.CONSUMER.CREATE.{STREAM}.{name}"
        self._send(encode_leaf_message(subject, body, reply=f"{self.inbox}.{self._token}"))

    def _close(self) -> None:
        if self._is_open:
            self._send(f"LS- {self._deliver}\r\n".encode())
        self._is_open = False

    def on_message(self, message: Frame) -> None:
        """Take a response or a delivery, and ignore those of earlier consumers."""
        if message.subject == f"{self.inbox}.{self._token}":
            if message.payload and "error" not in json.loads(message.payload) and not self._is_open:
                self._is_open, self._attempts, self._consumer_seq = True, 0, 0
                self._due_s = time.monotonic() + STALL_S
                self._send(f"LS+ {self._deliver}\r\n".encode())
        elif message.subject == self._deliver and self._is_open:
            is_next = self._on_status(message) if message.headers.startswith(b"NATS/1.0 ") else self._store(message)
            self._due_s = time.monotonic() + (STALL_S if is_next else GAP_DELAY_S)
            if not is_next:
                self._close()

    def _on_status(self, message: Frame) -> bool:
        if reply := message.find_header("Nats-Consumer-Stalled") or message.reply:
            self._send(encode_leaf_message(reply))
        return message.find_header("Nats-Last-Consumer") in ("", str(self._consumer_seq))

    def _store(self, message: Frame) -> bool:
        seq, consumer_seq = map(int, message.reply.partition("@")[0].split(".")[-4:-2])
        if consumer_seq != self._consumer_seq + 1:
            return False
        self._last_seq, self._consumer_seq = seq, consumer_seq
        self.values.append(message.payload)
        return True
