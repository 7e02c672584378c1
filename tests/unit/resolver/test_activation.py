"""Batching of account activations."""

from __future__ import annotations

import trio
from trio.testing import wait_all_tasks_blocked

from natsfleet.resolver.activation import AccountActivator
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import ApplyJwts, ReloadOutcome


async def test_updates_during_an_activation_share_the_next_one() -> None:
    sent: list[ApplyJwts] = []
    errors: dict[str, str] = {}
    activator = AccountActivator(sent.append, Options())

    async def activate(account: str) -> None:
        errors[account] = await activator.activate({account: "jwt"})

    async with trio.open_nursery() as nursery:
        for account in "ABC":
            nursery.start_soon(activate, account)
            await wait_all_tasks_blocked()
        activator.on_outcome(ReloadOutcome(request_id=1))
        await wait_all_tasks_blocked()
        assert errors == {"A": ""}
        activator.on_outcome(ReloadOutcome(request_id=2, error="failed"))
    assert [list(request.tokens) for request in sent] == [["A"], ["B", "C"]]
    assert errors == {"A": "", "B": "failed", "C": "failed"}


async def test_batch_is_sent_although_its_first_caller_is_cancelled() -> None:
    sent: list[ApplyJwts] = []
    activator = AccountActivator(sent.append, Options())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(activator.activate, {"A": "jwt"})
        await wait_all_tasks_blocked()
        async with trio.open_nursery() as cancelled:
            cancelled.start_soon(activator.activate, {"B": "jwt"})
            await wait_all_tasks_blocked()
            nursery.start_soon(activator.activate, {"C": "jwt"})
            await wait_all_tasks_blocked()
            cancelled.cancel_scope.cancel()
        for request_id in (1, 2):
            await wait_all_tasks_blocked()
            activator.on_outcome(ReloadOutcome(request_id=request_id))
    assert [list(request.tokens) for request in sent] == [["A"], ["B", "C"]]
