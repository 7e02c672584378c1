"""The order of a user's logins on several routers."""

from types import SimpleNamespace

from natsfleet.router.auth.directory import Account, ConnectionType, ListenerKind, User, UserKind
from natsfleet.router.auth.logins import Login, Logins
from natsfleet.router.auth.result import ANONYMOUS, Authorized, ConnectionLimits
from natsfleet.router.auth.user_counts import UserCounts
from natsfleet.shared.config.options.authorization import UserUsage

LIMITED = Authorized(
    account=Account(name="A"),
    identity=ANONYMOUS,
    user=User(kind=UserKind.PASSWORD, name="U", usage=UserUsage(max_connections=1)),
    limits=ConnectionLimits(),
    listener=ListenerKind.CLIENT,
    connection_type=ConnectionType.STANDARD,
)


def log_in(logins, admit):
    login = Login(client=SimpleNamespace(cid=7), connect_options=None, directory=None, admit=admit, on_rejected=None)
    logins.finish(login, LIMITED)


def test_later_login_is_closed_although_the_first_router_was_slow():
    """The engine answers a client as soon as it is admitted, so the client can log in elsewhere before `admit` returns."""
    clock = iter(range(100))
    first, second = (Logins(None, None, wall_ns=clock.__next__, user_counts=UserCounts(router)) for router in (1, 2))
    log_in(first, admit=lambda _: log_in(second, admit=lambda _: None))
    for sender, receiver in ((first, second), (second, first)):
        for update in sender.user_counts.take_updates():
            receiver.user_counts.apply(update)
    assert (first.user_counts.take_surplus(), second.user_counts.take_surplus()) == ([], [7])
