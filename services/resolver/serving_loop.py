"""Runs the role: answers requests about JWTs, has accounts come into force, compares itself with other servers."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, assert_never

import trio

from services.resolver.deliveries import Delivery
from services.resolver.desk import Desk, Outcome
from services.resolver.enforcement_loop import Enforcement
from services.resolver.link_loop import Link
from services.resolver.lookups_loop import Lookups
from services.resolver.manner import manner
from services.resolver.store import ClaimsStore
from services.shared.config.accounts_in_force import outline
from services.shared.config.options.node import Options
from services.shared.config.options.operators import ClaimsDirectory, OperatorOptions
from services.shared.identity.nkeys import KeyKind, is_public
from services.shared.member.server_info import server_info
from services.shared.runtime.control import (
    AccountSought,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    Ready,
    Reload,
    ReloadOutcome,
    SeekAccount,
    Stop,
    StreamsReady,
    TookOver,
)
from services.shared.runtime.control_loop import Order, run_control
from services.shared.runtime.link_dialer import LinkDialer
from services.shared.runtime.role_plan import RolePlan
from services.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from services.resolver.relay_loop import Relay
    from services.resolver.web_lookups_loop import WebLookups

SECOND_NS: Final = 1_000_000_000
INTERVAL_MIN_S: Final = 1.0
EXPIRY_S: Final = 60.0
"""How often a cache looks for what nobody has used, at least."""
FIRST_PAUSE_S: Final = 0.5
"""After a start others may not be in reach yet: they are asked again, each time after twice as long."""
TOGETHER_MAX: Final = 1000
"""Most accounts that one brings with it, by importing from them."""
_PACK: Final = "$SYS.REQ.CLAIMS.PACK"


class Serving:
    """The running role."""

    def __init__(self, plan: RolePlan, channel: ControlChannel, log: Logger, store: ClaimsStore) -> None:
        self._options = plan.options
        self._channel = channel
        self._log = log
        self._store = store
        self._info = server_info(plan.options, plan.identity)
        self._said = 0
        self._enforcement = Enforcement(channel.send, plan.options)
        self._desk = self._make_desk(plan.options)
        self._inbox = f"_INBOX.{random.randbytes(11).hex()}"
        operators = plan.options.operators
        subjects = (*manner(operators).subjects, (self._inbox, ""), (f"{self._inbox}.*", ""))
        self._dialer = LinkDialer(plan, log)
        self._link = Link(self._dialer, subjects, on_connect=self._learn_identity)
        self._relay = self._make_relay() if plan.is_separate else None
        self._lookups = Lookups(self._inbox, lambda subject, reply: self._link.publish(subject, b"", reply=reply))
        self._web = _web_lookups(operators, log) if operators.url else None
        self._heard = trio.Event()
        self._hears_until = 0.0

    def _learn_identity(self) -> None:
        self._info = server_info(self._options, self._dialer.identity)

    def _make_relay(self) -> Relay:
        from services.resolver.relay_loop import Relay  # Only a separately started resolver loads it.

        relay = Relay(
            self._dialer,
            on_lookup=lambda account: self._nursery.start_soon(self._seek, account),
            on_sync=lambda accounts: self._nursery.start_soon(self._synchronize, accounts),
        )
        self._enforcement.relay = relay.push
        return relay

    def _make_desk(self, options: Options) -> Desk:
        directory = options.operators.directory or ClaimsDirectory(path="")
        self._interval_s = max(directory.interval_ns / SECOND_NS, INTERVAL_MIN_S)
        self._timeout_s = directory.timeout_ns / SECOND_NS
        return Desk(
            self._store, options.operators, system_account=options.system_account, server=self._server,
            is_in_force=lambda account: account in self._enforcement.accounts,
        )  # fmt: skip

    def _server(self) -> dict[str, Any]:
        self._said += 1
        return self._info.block(seq=self._said, now_ns=time.time_ns())

    async def serve(self) -> None:
        """Runs the loops until the supervisor says stop or is gone."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._link.run, self._take)
            if self._relay is not None:
                nursery.start_soon(self._relay.run)
            directory = self._options.operators.directory
            if directory is not None:
                nursery.start_soon(self._expire if directory.is_cache else self._compare)
            nursery.start_soon(self._tell_when_ready)
            await run_control(self._channel, self._obey, options=self._options)
            nursery.cancel_scope.cancel()

    async def _tell_when_ready(self) -> None:
        await self._link.is_up.wait()
        if self._desk.system_account in self._enforcement.awaited:
            self._log.info("Using bootstrapping system account")
        if self._web is None:
            self._channel.send(Ready())
            await self._complete()
            return
        fault = await self._web.probe(timeout_s=self._timeout_s)
        if fault:
            self._channel.send(Failed(text=fault))
            return
        await self._complete()  # nobody else has the system account
        self._channel.send(Ready())

    async def _complete(self) -> None:
        """Looks for the accounts that are missing."""
        await self._enforce(await self._gather(self._enforcement.awaited, far=True))

    async def _obey(self, order: Order) -> None:
        match order:
            case Stop():
                self._nursery.cancel_scope.cancel()
            case LameDuck():
                self._channel.send(Finished())
            case Reload():
                self._options = order.options
                self._enforcement.follow(order.options)
                if order.options.operators.finds_accounts:
                    self._desk = self._make_desk(order.options)
                if not order.only_accounts:
                    self._read_again(order.options)
                    await self._renew_web(order.options)
                    if self._relay is not None:
                        self._relay.announce()
                self._channel.send(TookOver(loaded_at_ns=order.loaded_at_ns))
            case ReloadOutcome():
                self._enforcement.settled(order)
            case SeekAccount():
                self._nursery.start_soon(self._seek, order.account)
            case StreamsReady() | AccountSought():
                return
            case _:
                assert_never(order)

    async def _renew_web(self, options: Options) -> None:
        """Certificates may have changed."""
        if self._web is None:
            return
        try:
            before, self._web = self._web, _web_lookups(options.operators, self._log)
        except (OSError, ValueError) as error:
            self._log.error(f"resolver_tls can't be used, the old one stays: {error}")
            return
        await before.close()

    def _read_again(self, options: Options) -> None:
        """Follows a reload: files of the directory may have changed, and JWTs in the configuration."""
        try:
            self._store.read_again()
        except OSError as error:
            self._log.error(f"The directory of the resolver can't be read: {error}")
            return
        for account in options.accounts:
            token = "" if account.claims is None else account.claims.jwt
            if token and self._store.tokens.get(account.name) != token:
                self._desk.merge(f"{account.name}|{token}")

    # Accounts that somebody needs.

    async def _seek(self, account: str) -> None:
        """A user waits for this account."""
        if is_public(account, KeyKind.ACCOUNT):
            await self._enforce(await self._gather([account], far=True))
        if self._relay is not None:
            self._relay.lookup_done(account)
        else:
            self._channel.send(AccountSought(account=account))

    async def _synchronize(self, accounts: Sequence[str]) -> None:
        """Brings a separately started role that has these accounts up to date."""
        for at in range(0, len(accounts), TOGETHER_MAX // 2):
            await self._enforce(await self._gather(accounts[at : at + TOGETHER_MAX // 2], far=True))
        directory = self._options.operators.directory
        # Only a full directory can tell that an account was deleted.
        is_full = directory is not None and not directory.is_cache
        deleted = [account for account in accounts if is_full and not self._store.find(account)]
        if fault := await self._enforcement.synchronize(deleted):
            self._log.error(f"Failed to send account JWTs to the other roles: {fault}")

    async def _gather(self, accounts: Iterable[str], *, far: bool) -> dict[str, str]:
        """The JWTs of accounts, and of those that they import from, as far as they are not in force; `far` asks others."""
        found: dict[str, str] = {}
        seen: set[str] = set()
        waiting = [*accounts]
        while waiting and len(seen) < TOGETHER_MAX:
            account = waiting.pop()
            if account in seen:
                continue
            seen.add(account)
            token = self._store.find(account)
            is_over = time.time() > outline(token).ends_s
            if account in self._enforcement.accounts and not is_over:
                continue
            if far and (not token or is_over):
                token = await (self._web or self._lookups).find(account, timeout_s=self._timeout_s)
                if token and (fault := self._desk.keep(token, about=account).fault):
                    self._log.warn(f"Account {account} was found and can't be used: {fault}")
                    continue
            if token:
                found[account] = token
                waiting += outline(token).imports_from
        return found

    async def _enforce(self, tokens: Mapping[str, str]) -> str:
        if not tokens:
            return ""
        fault = await self._enforcement.put(tokens)
        if fault:
            self._log.error(f"JWTs of accounts were stored and are not in force: {fault}")
            return f"stored, but not in force: {fault}"
        return ""

    async def _follow(self, changes: Mapping[str, str]) -> str:
        """Has those changes take effect that concern somebody now; what went wrong, if anything."""
        needed = self._enforcement.accounts | self._enforcement.awaited
        wanted = {name: token for name, token in changes.items() if name in needed or outline(token).has_streams}
        imported = [name for token in wanted.values() for name in outline(token).imports_from]
        return await self._enforce(await self._gather(imported, far=False) | wanted)

    # Requests.

    async def _take(self, deliveries: Sequence[Delivery]) -> None:
        """Accounts come into force once for all that came together, and before anybody is told."""
        outcomes = [
            (delivery.reply, outcome) for delivery in deliveries if (outcome := self._judge(delivery)) is not None
        ]
        changes: dict[str, str] = {}
        for _, outcome in outcomes:
            changes |= outcome.changes
        fault = await self._follow(changes)
        for reply, outcome in outcomes:
            if reply:
                told = Outcome(account=outcome.account, fault=fault) if fault and outcome.changes else outcome
                self._link.publish(reply, self._desk.answer(told))

    def _judge(self, delivery: Delivery) -> Outcome | None:
        """What became of a request that may change something; others are answered at once."""
        if self._lookups.hear(delivery):
            return None
        subject, body = delivery.subject, delivery.body
        match subject.split("."):
            case [_, _, "CLAIMS", "UPDATE"]:
                return self._desk.update(_text(body))
            case [_, _, "CLAIMS", "DELETE"]:
                return self._desk.delete(_text(body))
            case [*_, account, "CLAIMS", "UPDATE"]:
                # nats-server reads headers as a part of the JWT here.
                return self._desk.update(_text(delivery.headers + body), about=account)
            case [*_, account, "CLAIMS", "LOOKUP"]:
                self._answer(delivery, self._desk.lookup(account))
            case [_, _, "CLAIMS", "LIST"]:
                self._answer(delivery, self._desk.accounts(now_s=int(time.time())))
            case [_, _, "CLAIMS", "PACK"]:
                for piece in self._desk.pack(body, now_s=int(time.time())):
                    self._answer(delivery, piece)
            case _:
                return self._hear(delivery)
        return None

    def _answer(self, delivery: Delivery, body: bytes | None) -> None:
        if delivery.reply and body is not None:
            self._link.publish(delivery.reply, body)

    async def _expire(self) -> None:
        """Drops what a cache has kept for long enough."""
        while True:
            directory = self._options.operators.directory
            ttl_s = 0.0 if directory is None else directory.ttl_ns / SECOND_NS
            await trio.sleep(min(ttl_s / 2, EXPIRY_S) if ttl_s else EXPIRY_S)
            try:
                self._store.expire()
            except OSError as error:
                self._log.error(f"JWTs that have run out can't be removed: {error}")

    # Other servers.

    async def _compare(self) -> None:
        """Asks another server for what it has that is not here, as often as configured."""
        await self._link.is_up.wait()
        pause_s = FIRST_PAUSE_S
        while True:
            self._heard = trio.Event()
            self._hears_until = trio.current_time() + self._timeout_s
            self._link.publish(_PACK, self._store.digest(), reply=self._inbox)
            with trio.move_on_after(self._timeout_s) as patience:
                await self._heard.wait()
            is_alone = patience.cancelled_caught
            pause_s = min(pause_s * 2, self._interval_s) if is_alone else self._interval_s
            await trio.sleep(pause_s)

    def _hear(self, delivery: Delivery) -> Outcome | None:
        """A piece of another server's pack, or its end."""
        if delivery.headers or trio.current_time() > self._hears_until:
            return None
        self._heard.set()
        self._hears_until = trio.current_time() + self._timeout_s
        return Outcome(changes=self._desk.merge(_text(delivery.body))) if delivery.body else None


def _web_lookups(operators: OperatorOptions, log: Logger) -> WebLookups:
    """Raises OSError or ValueError for certificates that cannot be used."""
    from services.resolver.web_lookups_loop import WebLookups  # Only these pay for an HTTP client.

    return WebLookups(operators.url, operators.url_tls, log)


def _text(body: bytes) -> str:
    return body.decode(errors="replace")
