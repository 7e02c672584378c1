"""Keeps out the messages by which an administrator or a trusted server may legitimately harm the bystander."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Final

from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE, RESOLVER_ROLE, ROUTER_ROLE
from natsfleet.shared.wire.internal_subjects import INTERNAL_ERRORS
from tests.fuzz.live.connection import Message
from tests.fuzz.live.setups import BYSTANDER, NODE, PEER, Setup

BYSTANDER_GROUP: Final = 1
"""The bystander's stream is the first one."""

_ADMINISTRATION: Final = re.compile(rb"API\.(SERVER|META\.RESCUE)")
_MEMBERSHIP_ENTRIES: Final = re.compile(rb'"(node|remove_node|nothing)"')
_NAMES_BYSTANDER_GROUP: Final = re.compile(rb'"(group|left)": ?%d\b|"%d":' % (BYSTANDER_GROUP, BYSTANDER_GROUP))


@dataclass(kw_only=True)
class Exclusions:
    """`node_ids` are the JetStream IDs of the real nodes, once they are known."""

    setup: Setup
    bystander_id: int
    node_ids: set[int] = field(default_factory=set)

    def names_bystander(self, message: Message) -> bool:
        text = b" ".join((message.subject, message.reply, message.headers, message.payload))
        return BYSTANDER.encode() in text or self.setup.account(BYSTANDER).encode() in text

    def is_harmful(self, message: Message) -> bool:
        subject, payload = message.subject, message.payload
        if self.names_bystander(message):
            return True
        if subject.endswith((b".KICK", b".LDM")):
            return re.search(rb"\b%d\b" % self.bystander_id, payload) is not None
        if subject.endswith(b".PROFILEZ"):  # tracing allocations slows the router down severalfold
            return b'"duration"' in payload and (b'"heap"' in payload or b'"allocs"' in payload)
        if subject.endswith(b".MAINTENANCE"):
            return b'"drain"' in payload
        if _ADMINISTRATION.search(subject):
            return NODE.encode() in payload or PEER.encode() in payload
        if subject.startswith(b"$NF.NODE.ACCOUNTS."):  # replaces or removes accounts
            return any(self.setup.account(name).encode() in payload for name in ("SYS", "APP", "AUTH", "EXPORTER"))
        if subject == INTERNAL_ERRORS.encode():  # a role's name counts as an error of that role
            return payload.decode(errors="replace") in (ROUTER_ROLE, JETSTREAM_ROLE, RESOLVER_ROLE)
        if subject.startswith(b"$NF.HELLO"):
            return self._is_credible_announcement(payload)
        if subject.endswith((b".RPC", b".USAGE")):
            return bool(_MEMBERSHIP_ENTRIES.search(payload) or _NAMES_BYSTANDER_GROUP.search(payload))
        return False

    def _is_credible_announcement(self, payload: bytes) -> bool:
        """A node that is online would join the quorum, or suspend JetStream if it belongs to another meta group."""
        try:
            announcement = json.loads(payload.decode(errors="replace"))
        except (ValueError, RecursionError):
            return False
        if not isinstance(announcement, dict):
            return False
        is_malformed = any(
            not 0 <= value < 1 << (32 if name in ("number", "life") else 64)
            for name, value in announcement.items()
            if name in Announcement.__struct_encode_fields__ and isinstance(value, int) and name != "max_ha_assets"
        )
        is_real = announcement.get("number") in list(self.node_ids)
        return is_real or (announcement.get("leaves") is not True and not is_malformed)
