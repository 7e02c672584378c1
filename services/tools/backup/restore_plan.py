"""Decides what a restore does with each stream, and asks the server whether that will work. It changes nothing."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from typing import Final

import msgspec
import trio

from natsfleet.shared.backup.plans import NodeShare, Plan, PlannedStream, PlanRequest, StreamPlan, name_replacement
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.jetstream import ApiError
from natsfleet.shared.config.jwt.account_claims import build_account_options
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import verify_jwt
from natsfleet.shared.wire.edge import RECORDS_STREAM
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.tools.backup.deployment import Deployment
from natsfleet.tools.backup.manifest import StreamKey
from natsfleet.tools.backup.repository import Repository
from natsfleet.tools.backup.selection import RestoreSettings, Selection, WantedStream, parse_marker_run
from natsfleet.tools.backup.survey import (
    REQUESTS_AT_ONCE,
    Existing,
    Found,
    find_forbidden,
    find_forbidden_setting,
    may_have_permissions,
    survey,
)
from natsfleet.tools.staging import check_consumers, plan_streams
from natsfleet.tools.tasks import open_tasks

NAMES_SHOWN_MAX: Final = 10
_PLACEMENT_ERRORS: Final = (ErrorCode.REPLICAS_NEED_CLUSTER, ErrorCode.NO_SUITABLE_PEERS)
_ACCOUNT_ERRORS: Final = (
    ErrorCode.MAX_STREAMS_REACHED,
    ErrorCode.MAX_BYTES_REQUIRED,
    ErrorCode.MAX_BYTES_OVER_LIMIT,
    ErrorCode.NO_APPLICABLE_LIMITS,
)


class Task:
    """One stream on its way through a restore. A step that fails sets `failure`, and later steps leave the stream out."""

    def __init__(self, wanted: WantedStream) -> None:
        self.wanted = wanted
        self.key = wanted.key
        self.existing = Existing()
        self.plan = StreamPlan()
        self.failure = ""
        self.is_kept = False
        """The stream that exists stays, because of `--skip-existing` or because it `gains_sites`."""
        self.gains_sites = False
        """It is a hub's live record of sites, which is never replaced, and gains the sites that only the backup has."""
        self.was_activated = False
        """An earlier attempt has activated it, and was stopped before it had activated the others."""

    @property
    def staged_name(self) -> str:
        return name_replacement(self.key.stream) if self.plan.staging.is_replacement else self.key.stream

    @property
    def is_due(self) -> bool:
        return not (self.failure or self.is_kept or self.was_activated)


class Planner:
    """Call `survey`, `apply_policy` and `ask_server` in turn. `tasks` are in the order of activation."""

    def __init__(self, deployment: Deployment, selection: Selection, settings: RestoreSettings) -> None:
        self._deployment = deployment
        self._selection = selection
        self._settings = settings
        self.tasks: Final = [Task(wanted) for wanted in selection.streams]
        self._by_key = {task.key: task for task in self.tasks}
        ordered = sorted(self.tasks, key=lambda task: task.key.account)
        self._by_account = {name: list(tasks) for name, tasks in groupby(ordered, key=lambda task: task.key.account)}
        self.stream_names: dict[str, set[str]] = {}
        """The streams of each account that the server has."""
        self._is_restricted = False
        self.begun = ""
        """The server's time at the first attempt of this restore."""

    @property
    def marker(self) -> str:
        return self._selection.marker_start + self.begun

    async def check_permission(self) -> None:
        """Raise ApiError if the login may not restore at all."""
        for account in list(self._by_account)[:1]:
            await plan_streams(js := self._deployment.api(account), PlanRequest(reads_back=True))
            self._is_restricted = await may_have_permissions(js.client)

    async def survey(self, *, resolver_jwts: Mapping[str, str] | None) -> None:
        """Look at the accounts that are not surveyed yet. Give `resolver_jwts` while the run's JWTs are yet to be stored."""
        limit = trio.Semaphore(REQUESTS_AT_ONCE)

        async def look_at(account: str, tasks: Sequence[Task]) -> None:
            try:
                async with limit:
                    names = self.stream_names[account] = set(await self._deployment.list_streams(account))
            except ApiError as error:
                if not self._deployment.is_connected:
                    raise
                is_awaited = error.err_code == ErrorCode.NOT_ENABLED_FOR_ACCOUNT and account in self._selection.jwts
                if is_awaited and resolver_jwts is not None:
                    _fail(tasks, self._check_awaited(account, current_jwt=resolver_jwts.get(account)))
                else:
                    _fail(tasks, str(error))
                return
            found = await survey(self._deployment.api(account), [task.key.stream for task in tasks], names=names)
            for task in tasks:
                task.existing = found[task.key.stream]

        async with open_tasks() as nursery:
            for account, tasks in self._by_account.items():
                if account not in self.stream_names and any(task.is_due for task in tasks):
                    nursery.start_soon(look_at, account, tasks)

    def _check_awaited(self, account: str, *, current_jwt: str | None) -> str:
        """Return why an account without JetStream cannot be restored after its JWT either, or an empty string."""
        jwt = self._selection.jwts[account]
        try:
            options = build_account_options(claims := verify_jwt(jwt, "account"), jwt=jwt)
            is_superseded = current_jwt is not None and verify_jwt(current_jwt, "account").issued_s > claims.issued_s
        except ClaimsError as error:
            return f"the account's JWT is invalid: {error}"
        if problem := claims.check_validity_period(int(time.time())):
            return f"the account's JWT cannot be used: {problem}"
        if is_superseded or not options.jetstream:
            return "the account's JWT does not enable JetStream"
        if account in self._deployment.accounts and self._settings.existing == "refuse":
            return "the server still has streams of this account; add --skip-existing or --replace"
        return ""

    def apply_policy(self) -> None:
        """Decide about the streams that exist. Raise CommandError if the settings do not say what to do with them."""
        start = self._selection.marker_start
        markers = [found.marker or "" for task in self.tasks for found in task.existing.unfinished]
        self.begun = min((marker.removeprefix(start) for marker in markers if marker.startswith(start)), default="")
        others = {run for marker in markers if (run := parse_marker_run(marker))} - {self._selection.run_number}
        if others and not self._settings.is_run_chosen:
            raise CommandError(
                f"a restore of run {max(others)} is unfinished. Nothing has changed; add --run {max(others)} to resume "
                f"it, or --run {self._selection.run_number} to restore the newest run instead"
            )
        undecided = []
        for task in self.tasks:
            if (live := task.existing.live) is None:
                continue
            if self.begun and live.info and live.marker is None and not task.existing.unfinished:
                task.was_activated = datetime.fromisoformat(live.info.created) >= datetime.fromisoformat(self.begun)
            if task.was_activated:
                continue
            if self._settings.existing == "replace":
                if task.key.stream == RECORDS_STREAM:
                    _keep_site_records(task, live)
                continue
            if self._settings.existing == "refuse":
                undecided.append(task.key)
            elif live.problem:
                task.failure = f"it exists, but may be unfinished: {live.problem}"
            elif live.marker is not None:
                task.failure = "a migration has yet to finish the stream of that name; --replace discards that"
            else:
                task.is_kept = True
        if undecided:
            raise CommandError(
                f"these streams exist: {_list_names(undecided)}. Nothing has changed; add --skip-existing or --replace"
            )

    def check_complete(self, repository: Repository) -> None:
        sizes = repository.list_chunks()
        for task in self.tasks:
            lost = [chunk.name for chunk in task.wanted.saved.chunks if sizes.get(chunk.name) != chunk.stored_bytes]
            if lost and task.is_due:
                task.failure = f"{lost[0]} is missing or truncated; choose another run"

    async def ask_server(self) -> None:
        """Plan the streams that are due, and fail those that the server would refuse."""
        shares = dict[int, NodeShare]()
        for account, tasks in self._by_account.items():
            try:
                shares = await self._plan_account(account, tasks, shares)
            except ApiError as error:
                if not self._deployment.is_connected:
                    raise
                _fail(tasks, str(error))

    async def _plan_account(
        self, account: str, tasks: Sequence[Task], shares: dict[int, NodeShare]
    ) -> dict[int, NodeShare]:
        """A refused stream frees neither its subjects nor its room, so the others are planned again without it."""
        configs = {
            task.key.stream: {name: each.config for name, each in task.wanted.consumers.items()}
            for task in tasks
            if task.is_due
        }
        errors = await check_consumers(self._deployment.api(account), configs)
        for task in (task for task in tasks if task.key.stream in errors):
            task.failure = errors[task.key.stream]
        while due := self._list_due(tasks):
            plan = await self._plan(account, due, shares, deletes_first=self._settings.deletes_first)
            self.begun = self.begun or plan.now
            for task, each in zip(due, plan.streams, strict=True):
                task.plan = each
            if not any(each.error for each in plan.streams):
                for task in due if self._is_restricted else ():
                    task.failure = await self._check_subjects(task)
                if all(task.is_due for task in due):
                    return plan.shares
                continue
            if not self._settings.deletes_first and any(task.existing.live for task in due):
                plan = await self._plan(account, due, shares, deletes_first=True)
            for task, alternative in zip(due, plan.streams, strict=True):
                if task.plan.error:
                    task.failure = self._explain(task.plan.error, after_deletion=alternative.error)
                if task.plan.error and not alternative.error and len(due) > 1:
                    alone = await self._plan(account, [task], shares, deletes_first=False)
                    hint = f", or restore it by itself afterwards, with --stream {task.key.stream} --replace"
                    task.failure += "" if alone.streams[0].error else hint
        return shares

    def _list_due(self, tasks: Sequence[Task]) -> list[Task]:
        for task in tasks:
            task.failure = task.failure or (self.explain_hold(task, deleted=()) if task.is_due else "")
        return [task for task in tasks if task.is_due]

    def explain_hold(self, task: Task, *, deleted: Collection[StreamKey]) -> str:
        """Return why a live stream must stay, if it has the only copy of messages from a stream that is not replaced."""
        for key in self._selection.movers.get(task.key, ()) if task.existing.live else ():
            if (other := self._by_key[key]).failure and other.existing.live and key not in deleted:
                return (
                    f"messages may have moved to it from {key}, which is not replaced, and would be lost; "
                    f"restore both together, or this one alone with --stream {task.key.stream} --replace"
                )
        return ""

    async def _check_subjects(self, task: Task) -> str:
        """Return which permission the login lacks for a planned stream, if any."""
        name, staged = task.key.stream, task.staged_name
        endpoints = [f"CREATE.{name}", f"EXPORT.{name}", f"IMPORT.{staged}", f"EXPORT.{staged}"]
        endpoints += [f"DELETE.{name}"] if task.existing.live or staged != name else []
        endpoints += [f"UPDATE.{name}"] if staged == name else []
        endpoints += [f"DELETE.{found.name}" for found in task.existing.unfinished]
        js = self._deployment.api(task.key.account)
        if not (subject := await find_forbidden(js, [f"STREAM.{each}" for each in endpoints])):
            return await find_forbidden_setting(js, name, task.wanted.config)
        hint = "; --delete-first needs no temporary name" if staged != name and subject.endswith(staged) else ""
        return f"the login may not publish to {subject}{hint}"

    async def _plan(
        self, account: str, tasks: Sequence[Task], shares: dict[int, NodeShare], *, deletes_first: bool
    ) -> Plan:
        streams = [
            PlannedStream(
                msgspec.json.encode(task.wanted.config),
                task.wanted.stored_bytes,
                deletes_first=deletes_first or task.existing.live is None,  # an unfinished stream may have the name
            )
            for task in tasks
        ]
        return await plan_streams(self._deployment.api(account), PlanRequest(streams, shares=shares))

    def _explain(self, error: ErrorInfo, *, after_deletion: ErrorInfo | None) -> str:
        if after_deletion is None:
            return f"{error.description}; there is no room beside the live streams: add --delete-first"
        if error.err_code in _PLACEMENT_ERRORS:
            return f"{error.description}; --replicas and --drop-placement change where it goes"
        if error.err_code in _ACCOUNT_ERRORS or "the account has" in error.description:
            return f"{error.description}; change the account's limits, or restore as a user of the system account"
        return error.description


def _keep_site_records(task: Task, live: Found) -> None:
    if live.problem:
        task.failure = (
            f"it may know of revoked sites, but does not answer: {live.problem}. "
            "To admit the sites of the backup instead, delete it"
        )
    elif live.marker is None and live.info is not None and live.info.state.messages:
        task.is_kept = task.gains_sites = True


def _fail(tasks: Sequence[Task], cause: str) -> None:
    for task in tasks:
        task.failure = task.failure or (cause if task.is_due else "")


def _list_names(keys: Sequence[StreamKey]) -> str:
    more = f" and {len(keys) - NAMES_SHOWN_MAX} more" if len(keys) > NAMES_SHOWN_MAX else ""
    return ", ".join(map(str, keys[:NAMES_SHOWN_MAX])) + more
