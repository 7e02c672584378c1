"""Applies the rules of `meta.extension`: serves the API, or leaves it to a hub or a nats-server in this cluster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.meta_group import MetaGroup
from natsfleet.jetstream_node.meta.extension import Facts, Intent, Stance, decide, read_intent
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.transport.router_link import RouterLink
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.role_link.info import RouterInfo
from natsfleet.shared.telemetry.log import Logger


class ApiSubscriptions:
    """Keeps the API subscriptions current. `listen` subscribes in the given accounts and in no others."""

    def __init__(
        self,
        listen: Callable[[Collection[int]], None],
        accounts: Mapping[int, Account],
        machine: MetaStateMachine,
        router: RouterLink,
        *,
        nodes: Membership,
        meta_group: MetaGroup,
        log: Logger,
    ) -> None:
        self._listen = listen
        self._accounts = accounts
        self._machine = machine
        self._router = router
        self._nodes = nodes
        self._meta_group = meta_group
        self._log = log
        self._accepts_requests = False
        self._excepted: frozenset[str] = frozenset()
        self._intent = Intent.OWN
        self._is_shared = False
        self._is_separate = meta_group.is_separate_from_hub

    def configure(self, options: Options, *, standalone: bool) -> None:
        """Take the options of a start or a reload. A reload does not make a node wait that serves the API already."""
        self._is_separate |= self._accepts_requests and self._router.stance is Stance.OWN
        self._intent = read_intent(options, standalone=standalone)
        self.update()

    def enable(self, *, except_accounts: Collection[str] = ()) -> None:
        """Start accepting requests."""
        self._accepts_requests, self._excepted = True, frozenset(except_accounts)
        self.update()

    def disable(self) -> None:
        """Stop accepting requests."""
        self._accepts_requests = False
        self._listen(())

    def on_announcement(self) -> None:
        """Stop waiting for the hub if another node of the meta group has, or if that group has got a stream."""
        if self._router.stance is Stance.WAITING:
            self._is_separate |= any(node.has_own_jetstream for node in self._nodes.online_nodes())
            self._review()

    def on_router_info(self, info: RouterInfo) -> None:
        """Learn whether another server runs JetStream for this domain. If one does, that holds until a restart."""
        if info.extends_hub or info.joins_nats_server:
            is_new, self._is_shared = not self._is_shared, True
            self._meta_group.remember_hub(is_separate=False)
        elif is_new := self._intent.is_ended_by(info.hub_refusal):
            self._is_separate = True
            self._meta_group.remember_hub(is_separate=True)
        if is_new:
            self._review()

    def _decide(self) -> Stance:
        has_streams = bool(self._machine.assignments)
        facts = Facts(is_shared=self._is_shared, is_separate=self._is_separate, has_streams=has_streams)
        return decide(self._intent, facts)

    def _review(self) -> None:
        if self._decide() is not self._router.stance:
            self.update()

    def update(self) -> None:
        """Subscribe to the accounts' API, unless another server serves it, or may turn out to."""
        if not self._accepts_requests:
            return
        before, stance = self._router.stance, self._decide()
        with_api = [
            number
            for number, account in self._accounts.items()
            if account.has_own_api and account.name not in self._excepted
        ]
        self._listen(with_api if stance in (Stance.OWN, Stance.SPLIT) else ())
        self._nodes.update_local(has_own_jetstream=stance is Stance.OWN)
        if stance is not before:
            self._router.take_stance(stance)
            self._report(stance)

    def _report(self, stance: Stance) -> None:
        domain, is_nats_server = self._nodes.local.domain, self._router.info.joins_nats_server
        match stance:
            case Stance.WAITING:
                self._log.warn(
                    f"JetStream is waiting for the hub, whose domain {domain!r} this leafnode may extend. "
                    "To run a JetStream of its own without waiting, set `extension_hint: no_extend`"
                )
            case Stance.OWN:
                self._log.info("JetStream no longer waits for the hub: this site runs a JetStream of its own")
            case Stance.DEFERRING if is_nats_server:
                self._log.info("JetStream in this cluster is run by nats-server; this node stores no streams")
            case Stance.DEFERRING:
                self._log.info(f"Extending JetStream domain {domain!r}: the hub answers API requests")
            case Stance.SPLIT if is_nats_server:
                self._log.error(
                    "This node has streams, and a nats-server in its cluster runs JetStream too. Clients see "
                    "different streams on each: separate the two, or give them different domains"
                )
            case Stance.SPLIT:
                self._log.error(
                    f"JetStream not extended: this leafnode shares domain {domain!r} with its hub but has streams "
                    "of its own. Give it another domain, or move the streams to the hub and restart"
                )
