"""How much work a reload does in a router, and what may happen between its steps."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from itertools import count

import pytest
import trio

from natsfleet.router import startup
from natsfleet.router.accounts import permissions
from natsfleet.router.accounts.import_installer import ImportInstaller
from natsfleet.router.auth import jwt_recheck
from natsfleet.router.auth.directory import ConnectionType, ListenerKind
from natsfleet.router.connections.metadata import PendingClient
from natsfleet.router.lifecycle import reload
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.process.batches import BATCH_SIZE
from natsfleet.shared.process.steps import STEP_SIZE
from natsfleet.shared.telemetry.log import Logger
from tests.kit.config_files import options
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.stepped_engine import SteppedEngine
from tests.property.linear_cost.router import plan_router

CLIENTS = 2 * BATCH_SIZE + 10
OPERATOR, ACCOUNT = Issuer("operator"), Issuer("account")


class Router:
    """A router's core, with clients on socket pairs. `work` counts the calls of its costly functions."""

    def __init__(self, config: str, monkeypatch: pytest.MonkeyPatch) -> None:
        plan = plan_router(options(config))
        monkeypatch.setattr(startup, "schedule_low_latency", lambda: None)
        monkeypatch.setattr(startup, "schedule_batch", lambda: None)
        monkeypatch.setattr(startup, "ForwardingEngine", lambda *_, **__: SteppedEngine(plan.options))
        self.work = Counter[str]()
        for owner, name in (
            (reload, "decode_metadata"),
            (reload, "recheck"),
            (jwt_recheck, "validate_user_jwt"),
            (permissions, "compile_permissions"),
            (ImportInstaller, "_compile"),
        ):
            monkeypatch.setattr(owner, name, self._counting(name, getattr(owner, name)))
        self.core = startup.build_core(plan, Logger(lambda *_: None), entropy=bytes(startup.ENTROPY_BYTES))
        self.live = LiveConfig(plan, self.core)
        self._cids = count(1)

    def _counting(self, name: str, function: Callable[..., object]) -> Callable[..., object]:
        def counted(*arguments: object, **keywords: object) -> object:
            self.work[name] += 1
            return function(*arguments, **keywords)

        return counted

    def connect(self, **login: str) -> int:
        client = PendingClient(
            cid=next(self._cids),
            listener=ListenerKind.CLIENT,
            connection_type=ConnectionType.STANDARD,
            ip="127.0.0.1",
            port=1,
            nonce=b"",
            started_ns=0,
        )
        self.core.engine.open(self.core.connect_handler.register(client))
        self.log_in(client.cid, **login)
        return client.cid

    def log_in(self, cid: int, **login: str) -> None:
        self.core.connect_handler.handle_connect(cid, json.dumps({"pass": "p", **login}).encode(), None)
        assert cid in self.open()

    def open(self) -> set[int]:
        return set(self.core.engine.client_ids())

    async def begin_reload(self, config: str) -> None:
        self.work.clear()
        new = options(config)
        self.live.apply(new, await self.live.prepare_in_steps(new))

    async def reload(self, config: str) -> None:
        await self.begin_reload(config)
        await self.live.reauthorize_clients()


def accounts(*, first: int = 0, last: int = CLIENTS, more: str = "", rights: str = "a", in_a: str = "") -> str:
    users = "\n".join(f"{{user: u{at}, password: p, permissions: {{pub: {rights}}}}}" for at in range(first, last))
    return f"accounts {{ A {{ users: [{users}]\n{in_a} }}, B {{ users: [{{user: b, password: p}}]\n{more} }} }}"


@pytest.fixture
def router(monkeypatch) -> Router:
    """User `u{n}` has the connection n + 1, and user `b` the last one."""
    router = Router(accounts(), monkeypatch)
    for user in (*(f"u{at}" for at in range(CLIENTS)), "b"):
        router.connect(user=user)
    return router


async def test_a_new_user_causes_no_work_for_connections(router):
    await router.reload(accounts(last=CLIENTS + 1))
    assert not router.work
    assert len(router.open()) == CLIENTS + 1


async def test_only_the_connection_of_a_removed_user_is_checked(router):
    await router.reload(accounts(first=1))
    assert router.work == {"decode_metadata": CLIENTS, "recheck": 1}
    assert router.open() == set(range(2, CLIENTS + 2))


async def test_equal_permissions_are_compiled_once_also_across_reloads(router):
    assert router.work["compile_permissions"] == 1
    await router.reload(accounts(rights="b"))
    assert (router.work["recheck"], router.work["compile_permissions"]) == (CLIENTS, 1)
    await router.reload(accounts(rights="b", last=CLIENTS + 1))
    router.connect(user=f"u{CLIENTS}")
    assert not router.work


async def test_other_tasks_run_between_the_batches(router):
    await router.begin_reload(accounts(rights="b"))
    progress = [router.work["recheck"]]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(router.live.reauthorize_clients)
        while progress[-1] < CLIENTS:
            await trio.lowlevel.checkpoint()
            progress.append(router.work["recheck"])
    assert progress[0] == 0
    assert any(0 < done < CLIENTS for done in progress)


async def test_a_login_during_the_checks_is_not_judged_by_the_old_configuration(router):
    await router.begin_reload(accounts(first=2, last=CLIENTS + 1) + "\nmax_payload: 1000")
    router.log_in(1, user=f"u{CLIENTS}")
    new = router.connect(user=f"u{CLIENTS}")
    await router.live.reauthorize_clients()
    assert router.open() == {1, *range(3, CLIENTS + 2), new}


IMPORT = "imports: [{service: {account: %s, subject: s}}]"
EXPORT = "exports: [{service: s}]"


@pytest.mark.parametrize(
    "config",
    [
        accounts(first=1, in_a=IMPORT % "B", more=EXPORT),
        accounts(first=1, in_a=EXPORT, more=IMPORT % "A"),
        accounts(first=1, in_a=f"limits {{ max_connections: {CLIENTS - 1} }}"),
        accounts(first=1) + f"\nmax_connections: {CLIENTS}",
    ],
    ids=["importer", "exporter", "limit of the account", "limit of the server"],
)
async def test_a_removed_user_is_closed_before_new_imports_or_limits_apply(router, config):
    await router.begin_reload(config)
    assert router.open() == set(range(2, CLIENTS + 2))


async def test_a_revocation_validates_only_the_revoked_jwt(monkeypatch):
    def config(**claims: object) -> str:
        return operator_config(OPERATOR) + resolver_preload_config({ACCOUNT: account_jwt(ACCOUNT, OPERATOR, **claims)})

    router, users = Router(config(), monkeypatch), [Issuer("user") for _ in range(10)]
    cids = [router.connect(jwt=user_jwt(user, ACCOUNT, bearer_token=True)) for user in users]
    await router.reload(config(revocations={users[0].public: 1 << 40}))
    assert (router.work["validate_user_jwt"], router.open()) == (1, set(cids[1:]))
    await router.reload(config(revocations={"*": 1 << 40}))
    assert (router.work["validate_user_jwt"], router.open()) == (9, set())


def importers(export: str) -> str:
    tenants = "\n".join(f"T{at} {{ {IMPORT % 'HUB'} }}" for at in range(2 * STEP_SIZE))
    return f"accounts {{ HUB {{ exports: [{{service: s, {export}}}] }}\n{tenants} }}\ncluster {{ name: c, port: 6222 }}"


async def test_changed_imports_are_compiled_before_the_step_that_installs_them(monkeypatch):
    router = Router(importers(""), monkeypatch)
    await router.reload(importers(""))
    assert not router.work
    new = options(importers("response_type: stream"))
    config = await router.live.prepare_in_steps(new)
    assert router.work.pop("_compile") == 2 * STEP_SIZE
    router.live.apply(new, config)
    assert not router.work


@pytest.mark.parametrize("cluster", [AdvertisedCluster(name="d"), AdvertisedCluster(name="c", urls=("peer:4222",))])
async def test_a_change_of_the_cluster_between_the_steps_is_not_lost(cluster, monkeypatch):
    router = Router(importers(""), monkeypatch)

    async def advertise() -> None:
        router.live.advertise(cluster)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(advertise)
        config = await router.live.prepare_in_steps(router.live.options)
    expected = router.live.prepare(router.live.options).templates[ListenerKind.CLIENT]
    template = config.templates[ListenerKind.CLIENT]
    assert (template.cluster, template.initial_parts()) == (cluster.name, expected.initial_parts())
