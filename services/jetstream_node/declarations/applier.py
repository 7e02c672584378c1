"""Creates and updates the declared streams through the handlers of the JetStream API. Only the meta leader does so."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import trio
from msgspec import Struct

from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.declarations.changes import (
    DeclarationError,
    Update,
    find_obstacle,
    find_template_obstacle,
    plan_protection,
    plan_update,
)
from natsfleet.jetstream_node.declarations.checks import DeclaredStream, check_declarations, digest_declarations
from natsfleet.jetstream_node.declarations.hub_template import HubTemplate
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError, as_api_error
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.streams.sources import list_sources
from natsfleet.jetstream_node.transport.router_link import RouterLink
from natsfleet.jetstream_node.wiring import Api, Core
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.operations import META
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system.reports import StreamName, UnappliedDeclaration
from natsfleet.shared.telemetry.log import About
from natsfleet.shared.wire.edge import MIRROR_API
from natsfleet.shared.wire.go_json.encoding import encode_struct

CHECK_INTERVAL_S: Final = 1.0
RETRY_MIN_S: Final = 0.5
RETRY_MAX_S: Final = 8.0
LOOKUP_TIMEOUT_S: Final = 1.0
LOOKUP_POLL_S: Final = 0.02


class _Situation(NamedTuple):
    """Whenever this changes, all declarations are compared with their streams again."""

    reloads: int
    obstacle: str
    led_term: int | None
    """The term in which this node leads the meta group, if it does."""
    template_obstacle: str
    has_old_nodes: bool
    """A node has not announced its template, so the hub's streams stay as they are."""


class _Pending(Struct):
    """A declaration whose stream is not known to be as declared."""

    name: StreamName
    own: DeclaredStream | None
    """None for a stream of the edge template, whose declaration follows from the streams that exist."""
    due_at: float = 0
    pause_s: float = RETRY_MIN_S


class DeclarationApplier:
    """Applies the declarations after a start, a reload, an election and a restore, and retries those that fail.

    `look_up` asks the resolver for an account.
    """

    def __init__(self, core: Core, api: Api, router: RouterLink, look_up: Callable[[str], None]) -> None:
        self._core = core
        self._api = api
        self._router = router
        self._look_up = look_up
        self._has_resolver = False
        self._declared: list[DeclaredStream] = []
        self._template: HubTemplate | None = None
        self._reloads = 0
        self._reloaded = trio.Event()
        self._unapplied: dict[StreamName, UnappliedDeclaration] = {}
        self._groups: dict[StreamName, int | None] = {}
        """The group that each stream had when it was last as declared. A restored stream has another."""
        self.has_tried: Final = trio.Event()
        """Set once each of the first declarations has been applied or has failed."""

    def configure(self, options: Options) -> None:
        """Take the declarations of a start or a reload. They must have been checked."""
        self._declared = check_declarations(options.fleet.declarations, options)
        self._has_resolver = options.operators.has_dynamic_resolver
        self._template = None if options.fleet.edge is None else HubTemplate(options.fleet.edge, options)
        template = "" if self._template is None else self._template.digest
        self._core.nodes.update_local(declarations=digest_declarations(self._declared), template=template)
        self._core.nodes.announce()
        self._reloads += 1
        self._reloaded.set()

    def list_unapplied(self) -> list[UnappliedDeclaration]:
        return list(self._unapplied.values())

    async def run(self) -> None:
        """Run until cancelled. The node must have caught up with the meta log."""
        situation, pending, applied = None, dict[StreamName, _Pending](), 0
        while True:
            self._reloaded = trio.Event()
            has_changed = applied != (applied := self._core.meta.machine.applied)
            if is_new := (current := self._observe()) != situation:
                situation, self._groups = current, {}
                pending = {each.name: _Pending(each.name, each) for each in self._declared}
                await self._load_accounts({name.account for name in pending})
            elif has_changed:
                pending |= {each.name: _Pending(each.name, each) for each in self._take_replaced()}
            for name in self._list_due_hub_streams(current, is_new=is_new, has_changed=has_changed):
                pending.setdefault(name, _Pending(name, None))
            self._unapplied = {name: each for name, each in self._unapplied.items() if name in pending}
            pending = {name: each for name, each in pending.items() if not await self._settle(each, current)}
            self.has_tried.set()
            with trio.move_on_at(find_next_tick(CHECK_INTERVAL_S)):
                await self._reloaded.wait()

    def _list_due_hub_streams(self, situation: _Situation, *, is_new: bool, has_changed: bool) -> list[StreamName]:
        """Only the leader looks at them, unless there is an obstacle to report. The node's own declarations come first."""
        template = self._template
        has_obstacle = situation.obstacle or situation.template_obstacle
        if template is None or situation.has_old_nodes or not (has_obstacle or situation.led_term is not None):
            return []
        due = template.restart() if is_new else []
        account = self._core.registry.find_account(template.account)
        if account is not None and (is_new or has_changed or template.awaits_copies):
            due += template.take_due(account.streams, trio.current_time())
        own = {each.name for each in self._declared}
        return [name for stream in due if (name := StreamName(template.account, stream)) not in own]

    def _take_replaced(self) -> Iterator[DeclaredStream]:
        """A deleted stream stays away, unless a site fills it from its hub. Nobody is there to reload its server."""
        for each in self._declared:
            if each.name not in self._groups or (group := self._find_group(each.name)) == self._groups[each.name]:
                continue
            if group is not None or any(source.external.api == MIRROR_API for source in list_sources(each.config)):
                del self._groups[each.name]
                yield each

    def _find_group(self, name: StreamName) -> int | None:
        account = self._core.registry.find_account(name.account)
        stream = None if account is None else account.find_stream(name.stream)
        return None if stream is None else stream.group

    async def _load_accounts(self, names: set[str]) -> None:
        """Every node loads the accounts, because any may get a replica. One that is late is asked for with each retry."""
        if not self._has_resolver:
            return
        missing = [name for name in sorted(names) if self._core.registry.find_account(name) is None]
        for name in missing:
            self._look_up(name)
        with trio.move_on_after(LOOKUP_TIMEOUT_S):
            while not all(map(self._core.registry.find_account, missing)):
                await trio.sleep(LOOKUP_POLL_S)

    def _observe(self) -> _Situation:
        core = self._core
        online, members = core.nodes.online_nodes(), core.meta.machine.nodes
        # A leader that has only just started may not have heard which declarations its voters have.
        knows_majority = not members or 2 * sum(node.node_id in members for node in online) > len(members)
        leads = core.leaders.is_leader(META) and knows_majority
        obstacle = core.nodes.conflict or find_obstacle(online, self._router.stance)
        led_term = core.leaders.term(META) if leads else None
        if self._template is None:
            return _Situation(self._reloads, obstacle, led_term, "", has_old_nodes=False)
        has_old_nodes = any(node.template is None for node in online)
        return _Situation(self._reloads, obstacle, led_term, find_template_obstacle(online), has_old_nodes)

    async def _settle(self, pending: _Pending, situation: _Situation) -> bool:
        """Try a declaration if that is due. Return whether this node has nothing more to do for it."""
        if trio.current_time() < pending.due_at:
            return False
        await trio.lowlevel.checkpoint()
        name = pending.name
        try:
            if not await self._apply(pending, situation):
                return False
        except DeclarationError as error:
            self._report(name, str(error))
        except Exception as error:
            failure = as_api_error(error, self._core.resources.log, "the declaration of a stream")
            advice = "Change the declaration or remove the cause; the server keeps trying"
            self._report(name, f"The JetStream API answers: {failure.description} ({failure.err_code}). {advice}")
        else:
            self._unapplied.pop(name, None)
            self._groups[name] = self._find_group(name)
            return True
        pending.due_at, pending.pause_s = trio.current_time() + pending.pause_s, min(2 * pending.pause_s, RETRY_MAX_S)
        return False

    async def _apply(self, pending: _Pending, situation: _Situation) -> bool:
        """Return False if the situation has changed meanwhile."""
        account, name = self._find_account(pending.name.account), pending.name.stream
        obstacle = situation.obstacle or ("" if pending.own else situation.template_obstacle)
        if (obstacle or not pending.own) and self._is_as_declared(self._declare(pending, account), account):
            return True
        if obstacle and not pending.own and self._is_reported(obstacle, besides=pending.name):
            return True  # One report stands for the streams of all sites.
        if obstacle:
            raise DeclarationError(obstacle)
        if situation.led_term is None:
            return True
        # Under this lock, no client changes the stream between the comparison and the update.
        async with self._api.server.lock_stream(account, name):
            if not await self._api.router.leads_meta_group() or self._observe() != situation:
                return False
            with self._api.terms.confine(self._api.terms.current(META)):
                if (declared := self._declare(pending, account)) is not None:
                    await self._create_or_update(declared, account)
        return True

    def _declare(self, pending: _Pending, account: Account) -> DeclaredStream | None:
        if pending.own is not None or self._template is None:
            return pending.own
        return self._template.declare(pending.name.stream, account.streams)

    def _find_account(self, name: str) -> Account:
        account = self._core.registry.find_account(name)
        if account is None and self._has_resolver:
            self._look_up(name)
        if account is None:
            raise DeclarationError("The account is not known yet. Check its key, and give its JWT to the resolver")
        if account.limits is None:
            raise DeclarationError("The account has no JetStream. Enable it, or declare another `account`")
        return account

    def _is_as_declared(self, declared: DeclaredStream | None, account: Account) -> bool:
        if declared is None:
            return True
        stream = account.find_stream(declared.name.stream)
        try:
            return stream is not None and not plan_update(declared, stream, account, self._core.settings.options.limits)
        except (DeclarationError, ApiError):
            return False

    async def _create_or_update(self, declared: DeclaredStream, account: Account) -> None:
        name, log = declared.name.stream, self._core.resources.log

        def build_request(config: StreamConfig) -> Request:
            return Request(account=account, args=(name,), body=encode_struct(config), now_ns=time.time_ns())

        async def apply_update(update: Update | None) -> None:
            if update is None:
                return
            await self._api.streams.update(build_request(update.config))
            text = f"JetStream has updated the declared stream '{account.name} > {name}': {', '.join(update.fields)}"
            log.info(text, About(account.name, name))

        if (stream := account.find_stream(name)) is None:
            await self._api.streams.create(build_request(declared.config))
            log.info(f"JetStream has created the declared stream '{account.name} > {name}'", About(account.name, name))
            return
        try:
            planned = plan_update(declared, stream, account, self._core.settings.options.limits)
        except (DeclarationError, ApiError):
            await apply_update(plan_protection(declared, stream))
            raise
        await apply_update(planned)

    def _is_reported(self, reason: str, *, besides: StreamName) -> bool:
        return any(each.reason == reason for name, each in self._unapplied.items() if name != besides)

    def _report(self, name: StreamName, reason: str) -> None:
        before = self._unapplied.get(name)
        self._unapplied[name] = UnappliedDeclaration(name, reason, before.since_s if before else time.time())
        if before is None or before.reason != reason:
            text = f"JetStream has not applied the declaration of stream '{name.account} > {name.stream}'. {reason}"
            self._core.resources.log.warn(text, About(name.account, name.stream))
