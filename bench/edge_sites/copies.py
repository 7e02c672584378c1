"""Waits for the hub's copies and the sites' mirrors, and compares them with their origins."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

import trio

from tests.kit.many_sites.all_sites import Sites, run_for_each
from tests.kit.many_sites.frames import Frame
from tests.kit.many_sites.mirror import STREAM
from tests.kit.many_sites.origin import Event, format_event_subject
from tests.kit.many_sites.requester import Requester

REQUESTS_IN_FLIGHT: Final = 16
POLL_S: Final = 0.25


class Verdict(NamedTuple):
    """`stored_ns` has the time at which the hub stored each event, for the copies without a fault."""

    faults: list[str]
    stored_ns: dict[str, list[int]]


async def _wait_for_all(names: set[str], is_complete: Callable[[str], Awaitable[bool]], timeout_s: float) -> set[str]:
    """Ask for each name until it is complete, and return those that are not in time."""

    async def check(name: str) -> None:
        # Waiting here keeps the requests few while many copies are incomplete.
        while not await is_complete(name):
            await trio.sleep(POLL_S)
        names.remove(name)

    with trio.move_on_after(timeout_s):
        await run_for_each(sorted(names), check, at_once=REQUESTS_IN_FLIGHT)
    return names


async def _count_messages(client: Requester, stream: str) -> int:
    return int((await client.try_request(f"$JS.API.STREAM.INFO.{stream}")).get("state", {}).get("messages", -1))


async def wait_for_copies(client: Requester, counts: Mapping[str, int], timeout_s: float) -> set[str]:
    """Wait until each site's copy has so many events. Return the sites of which that was not seen in time."""

    async def is_complete(site: str) -> bool:
        return await _count_messages(client, f"EVENTS_{site}") >= counts[site]

    return await _wait_for_all(set(counts), is_complete, timeout_s)


async def wait_for_mirrors(sites: Sites, count: int, timeout_s: float) -> set[str]:
    """The same for the settings at the sites."""
    real, simulated = {each.name: each for each in sites.real}, {each.name: each for each in sites.simulated}

    async def is_complete(site: str) -> bool:
        if site in simulated:
            return len(simulated[site].mirror.values) >= count
        return await _count_messages(real[site].client, STREAM) >= count

    return await _wait_for_all({*real, *simulated}, is_complete, timeout_s)


def find_difference(expected: Sequence[object], found: Sequence[object]) -> str:
    """Describe the first message that is lost, doubled, changed or out of order."""
    for seq, (wanted, actual) in enumerate(itertools.zip_longest(expected, found), 1):
        if wanted != actual:
            return (
                f"has {len(found)} of {len(expected)} messages, and message {seq} is {actual!r} instead of {wanted!r}"
            )
    return ""


def _parse_stored_ns(delivery: Frame) -> int:
    return int(delivery.reply.split(".")[-2])


async def verify_copies(client: Requester, events: Mapping[str, Sequence[Event]]) -> Verdict:
    """Read every copy, and compare the subject and the payload of each message."""
    verdict = Verdict([], {})

    async def verify(site: str) -> None:
        copied = await client.read_stream(f"EVENTS_{site}")
        expected = [(format_event_subject(site), each.payload) for each in events[site]]
        if difference := find_difference(expected, [(each.subject, each.payload) for each in copied]):
            verdict.faults.append(f"EVENTS_{site} {difference}")
        else:
            verdict.stored_ns[site] = [_parse_stored_ns(each) for each in copied]

    await run_for_each(events, verify, at_once=REQUESTS_IN_FLIGHT)
    return verdict


async def verify_mirrors(sites: Sites, settings: Sequence[bytes]) -> list[str]:
    """Return the faults of the sites' mirrors."""
    mirrored = {each.name: each.mirror.values for each in sites.simulated}
    for site in sites.real:
        mirrored[site.name] = [each.payload for each in await site.client.read_stream(STREAM)]
    differences = {name: find_difference(settings, values) for name, values in mirrored.items()}
    return [f"the mirror at {name} {text}" for name, text in differences.items() if text]
