"""Who would receive a message that is published now, and over which hop. Pure: from what the engine's routes say."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.shared.engine.prospects import Prospect, Receiver

DEPTH_MAX: Final = 8
"""Accounts that a request is followed through."""
HOPS: Final = {"route": "over a route", "leafnode": "over a leaf node connection", "gateway": "over a gateway"}


class Names(Struct, frozen=True, kw_only=True):
    """How to name what the engine numbers: accounts by number, and what is known about a connection by its id."""

    account: Callable[[int], str]
    connection: Callable[[int], Mapping[str, Any]]


def cases(
    prospects: Sequence[Prospect], names: Names, *, ask: Callable[[int, str], Sequence[Prospect]], depth: int = 0
) -> list[dict[str, Any]]:
    """What becomes of the message, the likeliest first. `ask` tells it of another account that a request goes on to."""
    found: list[dict[str, Any]] = []
    for prospect in sorted(prospects, key=lambda each: -each.percent):
        if prospect.subject is None:
            found.append({"percent": prospect.percent, "dropped": True, "receivers": [], "requests": []})
            continue
        requests = []
        for account, subject in prospect.requests if depth < DEPTH_MAX else ():
            text = subject.decode(errors="replace")
            further = cases(ask(account, text), names, ask=ask, depth=depth + 1)
            requests.append({"account": names.account(account), "subject": text, "cases": further})
        found.append(
            {
                "percent": prospect.percent,
                "subject": prospect.subject.decode(errors="replace"),
                "receivers": [_receiver(each, names, subject=prospect.subject) for each in prospect.receivers],
                "requests": requests,
            }
        )
    return found


def _receiver(each: Receiver, names: Names, *, subject: bytes) -> dict[str, Any]:
    shown: dict[str, Any] = {"hop": each.kind, "cid": each.cid, **names.connection(each.cid)}
    shown["account"] = names.account(each.account)
    if each.subscription:
        shown["subscription"] = each.subscription.decode(errors="replace")
    if each.queue is not None:
        shown |= {"queue": each.queue.decode(errors="replace"), "weight": each.weight}
    if each.delivered != subject:
        shown["delivered_as"] = each.delivered.decode(errors="replace")
    if each.denied:
        shown["denied"] = True
    return shown


def sentence(subject: str, account: str, found: Sequence[Mapping[str, Any]]) -> str:
    """The same in words."""
    parts = [f"A message on {subject} in account {account}"]
    for at, case in enumerate(found):
        share = f" in {case['percent']} % of cases" if len(found) > 1 else ""
        renamed = case.get("subject") not in (None, subject)
        name = f" becomes {case['subject']} and" if renamed else ""
        parts.append(f"{';' if at else ''}{share}{name} {_outcome(case)}")
    return "".join(parts) + "."


def _outcome(case: Mapping[str, Any]) -> str:
    if case.get("dropped"):
        return "is dropped by a mapping"
    told = [each for each in case["receivers"] if not each.get("denied")]
    plain = [each for each in told if "queue" not in each]
    here = sum(each["hop"] == "client" for each in plain)
    wholes = [f"{_count(here, 'subscription')} here"] if here else []
    if any(each["hop"] == "server" for each in plain):
        wholes.append("the server itself")
    wholes += [f"{each.get('server', 'a server')} {HOPS[each['hop']]}" for each in plain if each["hop"] in HOPS]
    groups = Counter[str]()
    for each in told:
        if "queue" in each:
            groups[each["queue"]] += each["weight"]
    wholes += [f"one of {_count(weight, 'member')} of queue group {queue}" for queue, weight in groups.items()]
    wholes += [
        f"account {each['account']} as a request on {each['subject']}, which there {_outcome(further)}"
        for each in case["requests"]
        for further in each["cases"]
    ]
    return f"goes to {', '.join(wholes)}" if wholes else "reaches nobody"


def _count(number: int, what: str) -> str:
    return f"{number} {what}{'' if number == 1 else 's'}"
