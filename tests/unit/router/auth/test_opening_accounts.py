"""Which logins wait while a single node opens its streams, and for how long."""

import pytest
import trio

from natsfleet.router.auth.opening_accounts import OpeningAccounts, list_waiting_accounts
from natsfleet.shared.process.control import OPENING_TIMEOUT_S
from tests.kit.config_files import options

OPTIONS = options("""
system_account: SYS
accounts {
  SYS { exports: [{ stream: "$SYS.ACCOUNT.*.CONNECT" }] }
  audit { imports: [{ stream: { account: SYS, subject: "$SYS.ACCOUNT.*.CONNECT" } }] }
  orders { exports: [{ service: "orders.new" }] }
  shop { imports: [{ service: { account: orders, subject: "orders.new" } }] }
  other {}
}
""")


@pytest.mark.parametrize(
    ("opening", "waiting"),
    [("orders", {"orders", "shop", "SYS"}), ("audit", {"$G", "SYS", "audit", "orders", "shop", "other"})],
)
def test_accounts_wait_if_their_clients_can_cause_messages_for_an_opening_one(opening, waiting):
    assert list_waiting_accounts(OPTIONS, {opening}) == waiting


async def test_login_waits_no_longer_than_the_timeout(autojump_clock):
    accounts = OpeningAccounts(lambda: OPTIONS)
    accounts.on_report(["orders"])
    await accounts.wait_for_report()
    assert accounts.must_wait("orders") and not accounts.must_wait("other")
    await accounts.wait_for("orders")
    assert trio.current_time() == OPENING_TIMEOUT_S and not accounts.must_wait("orders")


async def test_later_start_of_the_jetstream_role_delays_no_login(autojump_clock):
    accounts = OpeningAccounts(lambda: OPTIONS)
    accounts.on_report([])
    await accounts.wait_for_report()
    accounts.on_report(["orders"])
    assert not accounts.must_wait("orders")
