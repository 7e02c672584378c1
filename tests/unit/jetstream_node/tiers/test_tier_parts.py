"""The owner's rules, the verdicts on a store, the cache, the shared slots and an account's default limit."""

import itertools
import os

import pytest
import trio
import trio.testing

from natsfleet.jetstream_node.meta.entries import SetTierOwner, TierNode, TierOwner, decode_entry
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.streams.tier_rules import find_tiered_limit
from natsfleet.jetstream_node.tiers import ownership
from natsfleet.jetstream_node.tiers.cache import FILE_BYTES_MIN, Part, PartCache
from natsfleet.jetstream_node.tiers.devices import NodeDisk
from natsfleet.jetstream_node.tiers.fair_slots import FairSlots
from natsfleet.jetstream_node.tiers.health import MEMORY_S, TierHealth
from natsfleet.jetstream_node.tiers.ownership import Stamp
from natsfleet.shared.config.options.accounts import AccountJetStream, JetStreamTier
from natsfleet.shared.object_storage.storage import StorageError
from natsfleet.shared.wire.go_json.encoding import to_json

OWNER = TierOwner(id=7, generation=5, token=55, nodes=(TierNode(1, 10, 100), TierNode(2, 20, 200)))


def test_only_a_confirmed_process_has_the_owner_id():
    assert ownership.find_confirmed_id(OWNER, node_id=1, incarnation=10) == 7
    assert ownership.find_confirmed_id(OWNER, node_id=1, incarnation=11) == 0


def test_a_copy_has_no_original_store_or_finds_a_later_stamp():
    assert ownership.has_original_store(OWNER, [TierNode(1, 11, 999), TierNode(2, 21, 200)])
    assert not ownership.has_original_store(OWNER, [TierNode(1, 11, 999), TierNode(3, 30, 200)])
    verdicts = [ownership.is_foreign(Stamp(1, *each), OWNER) for each in ((4, 44), (5, 55), (5, 56), (6, 66))]
    assert verdicts == [False, False, True, True]
    assert ownership.decode_stamp(Stamp(1, 2, 3).encode()) == Stamp(1, 2, 3)
    assert ownership.decode_stamp(b"natsfleet tier 1\n") is None


def test_stamp_with_a_flipped_bit_is_not_taken_for_that_of_another_cluster():
    intact = Stamp(1, OWNER.generation, OWNER.token).encode()
    for at, bit in itertools.product(range(len(intact)), range(8)):
        damaged = bytearray(intact)
        damaged[at] ^= 1 << bit
        assert ownership.decode_stamp(bytes(damaged)) is None


def test_owner_changes_one_generation_at_a_time_and_outlives_a_snapshot():
    machine, restored = MetaStateMachine(), MetaStateMachine()
    first = ownership.replace_owner(TierOwner(), OWNER.nodes, token=7)
    second = ownership.confirm(first, [TierNode(1, 11, 100)], members=[1, 2], token=8)
    outdated = ownership.replace_owner(first, [], token=9)
    for index, owner in enumerate((first, second, outdated), 1):
        machine.apply(index, decode_entry(to_json(SetTierOwner(owner))))
    restored.restore(machine.snapshot())
    assert restored.tier_owner == second
    assert (second.id, second.nodes) == (7, (TierNode(1, 11, 100), TierNode(2, 20, 200)))


def end_request(health, kind, *, failure="", started_s=0.0, now_s=0.0):
    number = health.begin(kind, size=0, now_s=started_s)
    if failure:
        health.fail(number, StorageError("no", failure), now_s=now_s)
    else:
        health.succeed(number, now_s=now_s)
    trouble = health.find_trouble(now_s)
    return trouble and trouble.kind


def test_store_is_down_after_three_failures_until_that_kind_of_request_succeeds():
    health = TierHealth()
    assert [end_request(health, "put", failure="lasting") for _ in range(3)] == [None, None, "down"]
    assert end_request(health, "get") == "down"
    assert end_request(health, "put") is None
    assert [end_request(health, "put", failure="unreachable") for _ in range(3)][-1] == "down"
    assert end_request(health, "get") is None


def test_throttled_and_slow_requests_count_for_a_minute():
    health = TierHealth()
    assert end_request(health, "get", now_s=6) == "slow"
    assert end_request(health, "get", failure="throttled", started_s=7, now_s=7) == "throttled"
    assert health.find_trouble(7 + MEMORY_S) is None
    health.begin("put", size=10 << 20, now_s=100)
    assert health.find_trouble(114) is None
    assert health.find_trouble(116).kind == "slow"


async def test_a_free_slot_goes_to_the_account_that_holds_the_fewest():
    slots, order, release = FairSlots(2), [], trio.Semaphore(0)

    async def request(account):
        async with slots.hold(account):
            order.append(account)
            await release.acquire()

    async with trio.open_nursery() as nursery:
        for account in "AAAAB":
            nursery.start_soon(request, account)
            await trio.testing.wait_all_tasks_blocked()
        release.release()
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert order == ["A", "A", "B"]
    with trio.fail_after(5):
        async with slots.hold("C"), slots.hold("C"):
            order.append("C")


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_cache_is_bounded_and_forgets_parts_that_are_on_their_way(tmp_path, monkeypatch, is_encrypted):
    monkeypatch.setattr("natsfleet.jetstream_node.tiers.devices.SPARE_BYTES_MAX", 0)
    disk = NodeDisk(str(tmp_path), is_encrypted=is_encrypted, random_bytes=os.urandom)
    await disk.empty_cache()
    cache = PartCache(disk, itertools.count(), bytes_max=2 * FILE_BYTES_MIN)
    parts = [Part(name, 0, 6) for name in "abcd"]
    for part in parts[:3]:
        await cache.keep(cache.expect(part), b"secret")
    assert [await cache.read(part) for part in parts[:3]] == [None, b"secret", b"secret"]
    fetch = cache.expect(parts[3])
    cache.forget("d")
    await cache.keep(fetch, b"secret")
    cache.forget("b")
    await cache.trim()
    [file] = (tmp_path / "tiers/cache").iterdir()
    assert (b"secret" in file.read_bytes()) != is_encrypted
    file.write_bytes(b"cut")
    assert await cache.read(parts[2]) is None
    assert (cache.hits, cache.misses, cache.used_bytes) == (2, 2, 0)


def test_a_tier_makes_no_limited_account_unlimited():
    by_replicas = tuple(JetStreamTier(replicas=count, limits=AccountJetStream(max_file_bytes=5)) for count in (1, 3))
    assert find_tiered_limit(AccountJetStream()) is None
    assert find_tiered_limit(AccountJetStream(max_file_bytes=5)) == 5
    assert find_tiered_limit(AccountJetStream(tiers=by_replicas)) == 10
    assert find_tiered_limit(AccountJetStream(max_file_bytes=5, max_tiered_bytes=-1)) is None
    assert find_tiered_limit(AccountJetStream(max_tiered_bytes=0)) == 0
