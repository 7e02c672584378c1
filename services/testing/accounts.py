"""A server that many tests share, each in an account that nobody has used before.

Accounts are declared in batches, so that a test does not wait for a reload. The reload that adds a batch also removes the
used accounts, so the configuration does not grow with the number of tests.
"""

from __future__ import annotations

import itertools
import secrets
import threading
from collections import deque
from contextlib import ExitStack
from typing import Final

from natsfleet.testing.connections import cut_connections
from natsfleet.testing.node import Node, start_nodes
from natsfleet.testing.ports import HOST
from natsfleet.testing.running import Running

BATCH_SIZE: Final = 64


class Account:
    """An account with JetStream and one user. `SharedServer.account` lends it."""

    def __init__(self, node: Node, name: str) -> None:
        self._node = node
        self.name: Final = name
        self.user: Final = name
        self.password: Final = f"p{secrets.token_hex(12)}"

    def __repr__(self) -> str:
        return f"<Account {self.name} at {self._node.url}>"

    @property
    def url(self) -> str:
        """The URL for clients, with the user and the password."""
        return f"nats://{self.user}:{self.password}@{HOST}:{self._node.port()}"

    def cut_connections(self, name: str | None = None) -> int:
        """Close the connections of this account's clients with this name, or of all, and return their number."""
        return cut_connections([self._node._system()], name=name, account=self.name)


class SharedServer:
    """A server that lends accounts, also to several threads at once. `run_shared_server` creates it."""

    def __init__(self, node: Node, config: str) -> None:
        self._node = node
        self._config = config
        self._numbers = itertools.count(1)
        self._unused: deque[Account] = deque()
        self._lent: list[Account] = []
        self._returned_names: set[str] = set()
        self._lock = threading.Lock()
        self._declare_batch()

    def account(self) -> Running[Account]:
        """Lend a fresh account for the duration of a `with` or `async with` block, and then delete its streams."""
        return Running(self._lend)

    def port(self, listener: str = "nats") -> int:
        """Return the port for clients, or that of a listener such as `monitoring` or `websocket`."""
        return self._node.port(listener)

    def logs(self) -> str:
        """Return all that the server has logged."""
        return self._node.logs()

    def _lend(self, stack: ExitStack) -> Account:
        self._node._get_process()  # If the server has crashed, the test fails here, and not in a client that waits for it.
        with self._lock:
            if not self._unused:
                self._declare_batch()
            account = self._unused.popleft()
            self._lent.append(account)
        stack.callback(self._take_back, account)
        return account

    def _take_back(self, account: Account) -> None:
        self._node._system().purge_account(account.name)
        with self._lock:
            self._lent.remove(account)
            self._returned_names.add(account.name)
            if not self._unused:
                self._declare_batch()

    def _delete_late_streams(self) -> None:
        """Delete what clients have created in an account after its block, which the account's removal would keep."""
        if not self._returned_names:
            return
        system = self._node._system()
        names_with_streams = {replica.account for replica in system.list_replicas()}
        for name in names_with_streams & self._returned_names:
            system.purge_account(name)
        self._returned_names.clear()

    def _declare_batch(self) -> None:
        self._delete_late_streams()
        batch = [Account(self._node, f"test{next(self._numbers)}") for _ in range(BATCH_SIZE)]
        declarations = "\n".join(_declare(account) for account in (*self._lent, *batch))
        self._node.reload(f"{self._config}\naccounts {{\n{declarations}\n}}")
        self._unused.extend(batch)


def _declare(account: Account) -> str:
    return f"{account.name} {{ jetstream: enabled, users: [{{user: {account.user}, password: {account.password}}}] }}"


def run_shared_server(*, config: str = "") -> Running[SharedServer]:
    """Run a server with JetStream that lends accounts, for the duration of a `with` or `async with` block."""

    def start(stack: ExitStack) -> SharedServer:
        node = Node(stack, "shared", config=config, jetstream=True)
        start_nodes(stack, [node])
        return SharedServer(node, config)

    return Running(start)
