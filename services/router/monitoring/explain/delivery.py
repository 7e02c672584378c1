"""Explain which subscribers would receive a message, and over which hops, based on the engine's routing table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.engine.views import PublishOutcome, Receiver
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.plurals import counted

DEPTH_MAX: Final = 8
"""Maximum number of service imports followed."""
HOPS: Final = {"route": "over a route", "leafnode": "over a leaf node connection", "gateway": "over a gateway"}


class NameLookup(Struct, frozen=True, kw_only=True):
    """Resolves account numbers to names and connection IDs to connection details."""

    account: Callable[[int], str]
    connection: Callable[[int], Mapping[str, Any]]
    sibling_links: Collection[int] = ()
    """These connections are left out, because the node's other routers list their own receivers."""


def build_cases(
    predictions: Sequence[PublishOutcome],
    names: NameLookup,
    *,
    predict: Callable[[int, str], Sequence[PublishOutcome]],
    depth: int = 0,
) -> list[dict[str, Any]]:
    """Return the possible outcomes, most likely first. `predict` evaluates a request forwarded to another account."""
    cases: list[dict[str, Any]] = []
    for prediction in sorted(predictions, key=lambda item: -item.percent):
        if prediction.subject is None:
            cases.append({"percent": prediction.percent, "dropped": True, "receivers": [], "requests": []})
            continue
        requests = []
        for request in prediction.requests if depth < DEPTH_MAX else ():
            account, text = request.account, request.subject.decode(errors="replace")
            nested = build_cases(predict(account, text), names, predict=predict, depth=depth + 1)
            requests.append({"account": names.account(account), "subject": text, "cases": nested})
        receivers = [item for item in prediction.receivers if item.cid not in names.sibling_links]
        cases.append(
            {
                "percent": prediction.percent,
                "subject": prediction.subject.decode(errors="replace"),
                "receivers": [_receiver(item, names, subject=prediction.subject) for item in receivers],
                "requests": requests,
            }
        )
    return cases


def merge_cases(cases: Sequence[JsonObject], others: Sequence[JsonObject]) -> None:
    """Add the receivers of another router's cases. The cases of two routers differ only during a reload."""
    for case, other in zip(cases, others, strict=False):
        case["receivers"] += other["receivers"]
        for request, same in zip(case["requests"], other["requests"], strict=False):
            merge_cases(request["cases"], same["cases"])


def _receiver(receiver: Receiver, names: NameLookup, *, subject: bytes) -> dict[str, Any]:
    result: dict[str, Any] = {"hop": receiver.kind, "cid": receiver.cid, **names.connection(receiver.cid)}
    result["account"] = names.account(receiver.account)
    if receiver.subscription:
        result["subscription"] = receiver.subscription.decode(errors="replace")
    if receiver.queue is not None:
        result |= {"queue": receiver.queue.decode(errors="replace"), "weight": receiver.weight}
    if receiver.delivered != subject:
        result["delivered_as"] = receiver.delivered.decode(errors="replace")
    if receiver.denied:
        result["denied"] = True
    return result


def summarize(subject: str, account: str, cases: Sequence[Mapping[str, Any]]) -> str:
    """Summarize the outcomes in one sentence."""
    parts = [f"A message on {subject} in account {account}"]
    for index, case in enumerate(cases):
        share = f" in {case['percent']} % of cases" if len(cases) > 1 else ""
        renamed = case.get("subject") not in (None, subject)
        name = f" becomes {case['subject']} and" if renamed else ""
        parts.append(f"{';' if index else ''}{share}{name} {_outcome(case)}")
    return "".join(parts) + "."


def _outcome(case: Mapping[str, Any]) -> str:
    if case.get("dropped"):
        return "is dropped by a mapping"
    allowed = [item for item in case["receivers"] if not item.get("denied")]
    plain = [item for item in allowed if "queue" not in item]
    local = sum(item["hop"] == "client" for item in plain)
    targets = [f"{counted(local, 'subscription')} here"] if local else []
    if any(item["hop"] == "server" for item in plain):
        targets.append("the server itself")
    targets += [f"{item.get('server', 'a server')} {HOPS[item['hop']]}" for item in plain if item["hop"] in HOPS]
    groups = Counter[str]()
    for item in allowed:
        if "queue" in item:
            groups[item["queue"]] += item["weight"]
    targets += [f"one of {counted(weight, 'member')} of queue group {queue}" for queue, weight in groups.items()]
    targets += [
        f"account {item['account']} as a request on {item['subject']}, which there {_outcome(nested)}"
        for item in case["requests"]
        for nested in item["cases"]
    ]
    return f"goes to {', '.join(targets)}" if targets else "has no subscribers"
