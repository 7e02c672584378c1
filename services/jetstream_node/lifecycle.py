"""Streams that this node serves: what they listen to, and the lives of their consumers.

Order matters for clients: a stream takes messages before anybody is told that it is there, and a stream that goes takes none
any more before it is removed. Requests have been judged by then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from services.jetstream_node import advisories
from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.advisories import Advisory
from services.jetstream_node.configs import Config
from services.jetstream_node.consumers.config import consumer_config, shown_consumer
from services.jetstream_node.copying.copying_loop import Copying
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.streams.staging import is_staged
from services.jetstream_node.subjects import Wanted, of_consumer, of_stream
from services.shared.engine.streams import GROUP_BITS, PUBLISH
from services.shared.wire.jetstream_errors import ErrorCode


class Lifecycle:
    """Changes consumers in the books, and what the stream thread hears. `tell` publishes an advisory in an account."""

    __slots__ = ("_domain", "_keeping", "_served", "_staged", "_tell", "copying")

    def __init__(
        self, keeping: Keeping, *, domain: str, copying: Copying, tell: Callable[[int, Advisory], None]
    ) -> None:
        self._keeping = keeping
        self._domain = domain
        self._tell = tell
        self._served: dict[int, tuple[Account, Stream, set[Wanted]]] = {}
        self._staged: set[int] = set()
        self.copying = copying

    def tell(self, account: Account, advisory: Advisory) -> None:
        """Publishes an advisory in an account."""
        self._tell(account.number, advisory)

    # Streams.

    async def serve(self, account: Account, stream: Stream) -> None:
        """This node leads a stream: it takes messages and answers for it from now on."""
        found = await self._keeping.view(stream.group, {"consumers": {}})
        stream.consumers = {
            view["name"]: Consumer(view["name"], consumer_config(view["config"]), view["created"], view.get("watch", 0))
            for view in found["consumers"]
        }
        own = set(of_stream(account, stream, domain=self._domain))
        self._served[stream.group] = account, stream, own
        if is_staged(stream.config):
            self._staged.add(stream.group)
        else:
            self._listen(account, stream, own)

    def _listen(self, account: Account, stream: Stream, own: set[Wanted]) -> None:
        wanted = sorted(own)
        for consumer in stream.consumers.values():
            wanted += self._wanted(account, stream, consumer)
            self._watch(account, consumer)
        self._keeping.subscribe(wanted)
        self.copying.follow(account, stream)

    def rest(self, group: int) -> None:
        """Another node is about to lead a stream. It takes only what is on its way, until then or until it goes on.

        Clients hear at once that nobody takes their messages, and try again.
        """
        self._keeping.take_back(self._taken(group))

    def go_on(self, group: int) -> None:
        """Nobody else wanted to."""
        self._keeping.subscribe(self._taken(group))

    def _taken(self, group: int) -> list[Wanted]:
        """How messages come to a stream that is served here."""
        _, _, own = self._served.get(group, (None, None, set[Wanted]()))
        return sorted(wanted for wanted in own if wanted[-1] == group << GROUP_BITS | PUBLISH)

    def leave(self, group: int, *, gone: bool) -> None:
        """This node does not lead a stream any more, or it is `gone` for good."""
        account, stream, own = self._served.pop(group)
        self.copying.forget(group)
        self._staged.discard(group)
        unwanted = sorted(own)
        for consumer in stream.consumers.values():
            self._forget_watch(consumer)
            unwanted += self._wanted(account, stream, consumer)
            if gone:
                self._tell(account.number, advisories.consumer_action(stream.name, consumer.name, "delete"))
        self._keeping.unsubscribe(unwanted)
        stream.consumers = {}
        if gone:
            self._tell(account.number, advisories.stream_action(stream.name, "delete"))

    def reconfigure(self, group: int) -> None:
        """A stream has another configuration."""
        if group not in self._served:
            return
        account, stream, before = self._served[group]
        after = set(of_stream(account, stream, domain=self._domain))
        self._served[group] = account, stream, after
        if group in self._staged and not is_staged(stream.config):
            self._staged.discard(group)
            self._listen(account, stream, after)
            return
        self._keeping.unsubscribe(sorted(before - after))
        self._keeping.subscribe(sorted(after - before))
        self.copying.follow(account, stream)

    # Consumers.

    async def create_consumer(
        self, account: Account, stream: Stream, config: Config, *, name: str, created: str
    ) -> dict[str, Any]:
        """Makes a consumer, or gives an existing one another configuration; what the stream says of it."""
        before = stream.consumers.get(name)
        created = before.created if before else created
        order = {"name": name, "config": shown_consumer(config), "created": created}
        view = await self._keeping.order(stream.group, {"create_consumer": order})
        if stream.group not in self._served:
            raise Refusal(ErrorCode.UNAVAILABLE)  # whoever leads now serves it
        if before is not None:
            self._keeping.unsubscribe(self._wanted(account, stream, before))
            self._forget_watch(before)
        consumer = stream.consumers[name] = Consumer(name, config, created, view.get("watch", 0))
        if stream.group not in self._staged:
            self._keeping.subscribe(self._wanted(account, stream, consumer))
            self._watch(account, consumer)
        if before is None:
            self._tell(account.number, advisories.consumer_action(stream.name, name, "create"))
        return view

    async def delete_consumer(self, account: Account, stream: Stream, consumer: Consumer) -> None:
        """Removes a consumer."""
        await self._keeping.order(stream.group, {"delete_consumer": {"name": consumer.name}})
        self.consumer_gone(account, stream, consumer.name)

    def consumer_gone(self, account: Account, stream: Stream, name: str) -> None:
        """A consumer is not there any more, by request or because nobody used it."""
        consumer = stream.consumers.pop(name, None)
        if consumer is not None:
            self._forget_watch(consumer)
            self._tell(account.number, advisories.consumer_action(stream.name, name, "delete"))
            self._keeping.unsubscribe(self._wanted(account, stream, consumer))

    def _wanted(self, account: Account, stream: Stream, consumer: Consumer) -> list[Wanted]:
        return list(of_consumer(account, stream, consumer, domain=self._domain))

    def _watch(self, account: Account, consumer: Consumer) -> None:
        config = consumer.config
        if consumer.watch and config["deliver_subject"]:
            self._keeping.watch(account.number, config["deliver_subject"], config["deliver_group"], consumer.watch)

    def _forget_watch(self, consumer: Consumer) -> None:
        if consumer.watch:
            self._keeping.forget_watch(consumer.watch)
