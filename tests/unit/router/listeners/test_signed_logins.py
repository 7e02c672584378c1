"""The order and number of the signature checks in a burst of CONNECTs."""

from __future__ import annotations

import base64
import json
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.listeners.signed_logins import LOGINS_MAX, SignedLogins
from natsfleet.shared.net.turns import LATE_S
from natsfleet.shared.wire.close_reasons import CloseReason

BURST = 4 * LOGINS_MAX


def token(claims: object) -> ConnectOptions:
    return ConnectOptions(jwt=f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.x")


class Burst:
    """Logins that arrive in one batch of the engine's events. Connections are numbered in order of arrival."""

    def __init__(self) -> None:
        self.started: list[int] = []
        self.engine, self.handler = Mock(), Mock()
        self.engine.has_hung_up.return_value = False
        self.handler.logins.start = lambda login: self.started.append(login.client.cid)
        self.logins = SignedLogins(connect_handler=self.handler, engine=self.engine, log=Mock())
        for cid in range(BURST):
            self.submit(cid, token({"iss": "APP"}))

    def submit(self, cid: int, options: ConnectOptions) -> None:
        directory = Mock(system_account="SYS", nkeys={"UADMIN": Mock(account="SYS")})
        self.logins.submit(Mock(client=Mock(cid=cid), connect_options=options, directory=lambda: directory))

    async def finish(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.logins.run)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()


@pytest.fixture
async def burst() -> Burst:
    return Burst()


async def test_few_logins_start_at_once_and_the_rest_in_order(burst: Burst, mock_clock: MockClock) -> None:
    assert burst.started == list(range(LOGINS_MAX))
    await burst.finish()
    assert burst.started == list(range(BURST))


@pytest.mark.parametrize(
    ("options", "is_first"),
    [
        (token({"iss": "SYS"}), True),
        (token({"iss": "SIGNER", "nats": {"issuer_account": "SYS"}}), True),
        (ConnectOptions(nkey="UADMIN", sig="x"), True),
        (token({"nats": 1}), False),
        (token([]), False),
        (ConnectOptions(jwt="malformed"), False),
    ],
)
async def test_system_account_goes_first(
    burst: Burst, options: ConnectOptions, is_first: bool, mock_clock: MockClock
) -> None:
    burst.submit(BURST, options)
    await burst.finish()
    assert burst.started.index(BURST) == (LOGINS_MAX if is_first else BURST)


@pytest.mark.parametrize("is_late", [False, True])
async def test_late_client_that_has_hung_up_is_not_verified(burst: Burst, mock_clock: MockClock, is_late: bool) -> None:
    burst.engine.has_hung_up = lambda cid: cid == BURST - 1
    mock_clock.jump(LATE_S if is_late else 0)
    await burst.finish()
    assert sorted(burst.started) == list(range(BURST - is_late))
    assert [call.args for call in burst.engine.close.call_args_list] == [
        (BURST - 1, CloseReason.CLIENT_CLOSED)
    ] * is_late


async def test_closed_connection_is_not_verified(burst: Burst, mock_clock: MockClock) -> None:
    burst.handler.pending_client = lambda cid: None
    await burst.finish()
    assert len(burst.started) == LOGINS_MAX
