"""How this router identifies itself and its messages in the system account."""

from __future__ import annotations

import itertools
import random
import time
from functools import partial
from typing import Final

from msgspec.structs import replace

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.connections.connect_handler import ConnectHandler
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.system.server_info import ServerBlock, server_info
from natsfleet.shared.wire.base62 import to_base62

_ID_CHARS: Final = 22


class Sender:
    """Events and responses take their sequence numbers from `next_seq`."""

    def __init__(self, plan: RolePlan, connect_handler: ConnectHandler) -> None:
        self._identity = plan.identity
        self._connect_handler = connect_handler
        self._info = server_info(plan.options, plan.identity)
        self.next_seq: Final = partial(next, itertools.count(1))

    @property
    def name(self) -> str:
        return self._info.name

    def reload(self, options: Options) -> None:
        self._info = server_info(options, self._identity)

    def next_block(self) -> ServerBlock:
        """Build the `server` object for the next system message."""
        cluster = self._connect_handler.config.templates[ListenerKind.CLIENT].cluster
        if cluster != self._info.cluster:
            self._info = replace(self._info, cluster=cluster)
        return self._info.to_block(seq=self.next_seq(), now_ns=time.time_ns())


def unique_id() -> str:
    """Generate a random event ID."""
    return to_base62(random.randbytes(_ID_CHARS))
