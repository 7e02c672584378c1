"""When the keys of an issuer are fetched, on a virtual clock."""

from unittest.mock import Mock

import pytest
import trio

from natsfleet.router.auth.issuers.key_keeper import FETCH_INTERVAL_S, FETCHES_AT_ONCE, KeyKeeper
from natsfleet.router.auth.issuers.keys import NO_KEYS, KeySetError, parse_key_set
from tests.kit.eventually import pace
from tests.kit.identity_provider import key_set, shared_key

FETCH_S = 0.1


class Provider:
    def __init__(self):
        self.key_ids, self.fetches = ["old"], 0

    async def fetch(self):
        self.fetches += 1
        key_ids = list(self.key_ids)
        await pace(FETCH_S, why="the response is on its way")
        if not key_ids:
            raise KeySetError("down")
        return parse_key_set(key_set(*(shared_key(each, "ES256") for each in key_ids)).encode())


@pytest.fixture
def provider():
    return Provider()


@pytest.fixture
async def keeper(nursery, provider):
    async def ignore(keys):
        pass

    keeper = KeyKeeper("https://id", NO_KEYS, refresh_s=300, fetch=provider.fetch, on_fetched=ignore, log=Mock())
    nursery.start_soon(keeper.run)
    await keeper.wait_for("old", address="first")
    assert keeper.keys.has("old") and provider.fetches == 1
    return keeper


async def test_flood_of_unknown_keys_is_rationed_and_rotation_still_works(autojump_clock, keeper, provider, nursery):
    async def flood():
        while True:
            await keeper.wait_for(f"wrong{trio.current_time()}", address="flooder")
            await pace(0.01, why="the rate of the flood")

    for _ in range(3):
        nursery.start_soon(flood)
    await pace(60, why="the flood lasts a virtual minute")
    assert provider.fetches <= 1 + FETCHES_AT_ONCE + 60 / FETCH_INTERVAL_S
    provider.key_ids.append("new")
    await keeper.wait_for("new", address="client")
    assert keeper.keys.has("new")


async def test_fetch_that_began_before_rotation_does_not_count(autojump_clock, keeper, provider, nursery):
    nursery.start_soon(lambda: keeper.wait_for("wrong", address="other"))
    await pace(FETCH_S / 2, why="the fetch is half done")
    provider.key_ids.append("new")
    await keeper.wait_for("new", address="client")
    assert keeper.keys.has("new") and provider.fetches == 3


async def test_outage_keeps_keys_and_becomes_problem(autojump_clock, keeper, provider):
    provider.key_ids = []
    await pace(301, why="one refresh fails")
    assert keeper.problem is None
    await pace(3600, why="the outage goes on")
    assert keeper.keys.has("old") and (keeper.problem.error, keeper.problem.keys) == ("down", 1)
    assert provider.fetches < 3600 / 30 + 10
    provider.key_ids = ["new"]
    await pace(31, why="the longest pause between two attempts")
    assert keeper.problem is None and not keeper.keys.has("old")


async def test_problem_outlasts_a_reload(autojump_clock, keeper, provider):
    provider.key_ids = []
    await pace(400, why="several fetches fail")
    successor = KeyKeeper("https://id", keeper.keys, refresh_s=300, fetch=provider.fetch, on_fetched=None, log=Mock())
    successor.take_failures(keeper)
    assert successor.problem == keeper.problem is not None
