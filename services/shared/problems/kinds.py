"""The kinds of problems. Each has an entry in docs/runbook.md, and all but `NodeRestarting` an alert of its name."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal, NamedTuple, TypeAlias

from msgspec import Struct

from natsfleet.shared.system.reports import StreamName
from natsfleet.shared.wire.times import SECOND_NS, rfc3339

Severity: TypeAlias = Literal["critical", "warning"]

PER_KIND_MAX: Final = 20
_SCALE_BACK: Final = "After `kubectl scale`, scale back up, and then scale down with Helm."
_REMOVE: Final = "If a node is gone for good, run `natsfleet admin remove NODE`."


class Kind(NamedTuple):
    severity: Severity
    action: str


KINDS: Final[Mapping[str, Kind]] = {
    "MetaQuorumLost": Kind(
        "critical", f"Start the missing nodes. Until then, no stream can be created or changed. {_SCALE_BACK}"
    ),
    "NodeMissing": Kind("critical", f"Check the node's process, log and network. {_SCALE_BACK} {_REMOVE}"),
    "StreamQuorumLost": Kind(
        "critical",
        f"Start the missing nodes. Until then, the stream takes no messages. {_SCALE_BACK} {_REMOVE} "
        "Delete or restore a stream whose nodes have all been removed.",
    ),
    "MessagesLost": Kind("critical", "Check the disks. The stream's info lists the lost sequences."),
    "QuorumRecovered": Kind("critical", "Check whether the newest messages are missing, and publish them again."),
    "DiskFull": Kind("critical", "Free space or enlarge the volume, and check the disk for errors."),
    "ReplicaDamaged": Kind("critical", "Check the node's disk, and that another replica is running to repair from."),
    "TierObjectUnreadable": Kind(
        "critical", "Put the object back from an earlier version or a copy, or restore the stream."
    ),
    "TierDown": Kind("critical", "Check the bucket or the directory, the route to it, and the node's credentials."),
    "PublishesRefused": Kind("critical", "Raise the limit, or remove messages that are no longer needed."),
    "ConsumerLostMessages": Kind(
        "critical", "Start or speed up the consumer's workers, and raise the stream's limits."
    ),
    "SiteMessagesExpiring": Kind("critical", "Restore the site's link and the hub's source, or raise max_age there."),
    "ConnectionsRefused": Kind("critical", "Raise the limit, or find the application that leaks connections."),
    "NodeUnhealthy": Kind("warning", "Read the node's log and its /healthz."),
    "StreamUnderReplicated": Kind("warning", "Start the missing node or let it catch up before you stop another."),
    "StreamMoveBlocked": Kind("warning", "Start or add the server that the move waits for, or cancel the move."),
    "DiskLow": Kind("warning", "Enlarge the volume, or limit the size or the age of the largest streams."),
    "DiskFillingUp": Kind("warning", "Enlarge the volume, or limit the size or the age of the growing streams."),
    "TierThrottled": Kind("warning", "Raise the store's request quota, or give the tier a larger cache."),
    "TierSlow": Kind("warning", "Check the store's load and the link to it."),
    "TierUploadsBehind": Kind("warning", "Remove the cause before the disk or the stream's local limit is full."),
    "BackupOverdue": Kind("warning", "Check the job that runs `natsfleet backup`, and read its last output."),
    "DeadLettersStuck": Kind("warning", "Create the dead letter stream, or make room in it. The letters are kept."),
    "ConsumerStalled": Kind("warning", "Check the application that reads this consumer, or pause or delete it."),
    "ConsumerNearRetention": Kind("warning", "Add workers, or raise the stream's limits until it has caught up."),
    "ConsumerBehind": Kind("warning", "Add workers, or state the delay that it tolerates in `natsfleet.max_delay`."),
    "ConsumerRedelivering": Kind("warning", "Find out why its workers fail, or raise ack_wait if they are only slow."),
    "MessagesGivenUp": Kind("warning", "Fix the workers, and then redrive the dead letters or reset the consumer."),
    "SlowConsumers": Kind("warning", "Speed up that subscriber or its link, or let it read from a stream."),
    "MessagesDropped": Kind("warning", "Read the node's log, which names what was dropped."),
    "MessagesRejected": Kind("warning", "Correct that client, or change the permission, limit or setting."),
    "JetStreamUnavailable": Kind("warning", "Look for a stream without a quorum, or for a client that floods a node."),
    "RequestsRefused": Kind("warning", "Raise the limit, or delete the streams and consumers that are not in use."),
    "SubscriptionsRefused": Kind("warning", "Correct that client, or change its permissions or its limit."),
    "NoResponders": Kind("warning", "Start the service or create the stream that should answer on that subject."),
    "ConnectionsClosed": Kind("warning", "Check that client or server, its credentials and its network."),
    "LimitNear": Kind("warning", "Raise the limit, or free some of it."),
    "ClockWrong": Kind("warning", "Check the node's time service, and set its clock if it is wrong."),
    "FsyncSlow": Kind("warning", "Move other load off the disk, or use a faster one."),
    "ReloadRejected": Kind("warning", "Correct the configuration and reload again. A restart may fail until then."),
    "DeclarationNotApplied": Kind("warning", "Correct the declaration and reload, or remove the cause."),
    "GatewayDown": Kind("warning", "Check that cluster, the link to it, and the gateway's credentials."),
    "LeafnodeMissing": Kind("warning", "Check the edge site's process, link and credentials."),
    "LeafnodeDuplicated": Kind("warning", "Give each of the two sites a server name and a domain of its own."),
    "SiteDiskLow": Kind("warning", "Enlarge the site's volume, or limit the size or the age of its streams."),
    "SiteUnhealthy": Kind("warning", "Follow the runbook entries of the problems that the site reports."),
    "HubUnreachable": Kind("warning", "Check the link to the hub, and this site's credentials."),
    "DomainSplit": Kind("warning", "Give this site a domain of its own, or move its streams to the hub."),
    "SourceSilent": Kind("warning", "Check that the origin stream exists and that its site is connected."),
    "RouteDown": Kind("warning", "Check the other node, its address, and the credentials of the route."),
    "CertificateRejected": Kind(
        "warning", "Correct the files. The node keeps using the previous ones until it restarts."
    ),
    "CredentialExpiring": Kind("warning", "Renew it, and reload the configuration."),
    "IssuerUnreachable": Kind("warning", "Check the identity provider, the route to it, and the issuer's files."),
    "LoginsFailing": Kind("warning", "Find the client at that address, and correct its credentials or block it."),
    "MessagesRepaired": Kind("warning", "Check the node's disk. No message was lost."),
    "ReplicaQuarantined": Kind("warning", "Inspect the files with `natsfleet store`, and then delete them."),
    "WalLarge": Kind("warning", "Look for checkpoint errors in the node's log, and for other load on its disk."),
    "RoleRestarted": Kind("warning", "Read the node's log for the cause of the exit."),
    "InternalError": Kind("warning", "Please report it, with the traceback from the node's log."),
    "NodeRestarting": Kind("warning", "Wait. This becomes critical if the node is not back within a minute."),
    "MixedVersions": Kind("warning", "Finish the rolling upgrade, or roll it back."),
    "UpgradeNotFinalized": Kind("warning", "Run `natsfleet admin finalize` once you no longer need a rollback."),
}
"""The worst first."""
_CAUSES: Final[Mapping[str, Sequence[str]]] = {
    "MetaQuorumLost": ("NodeMissing", "DiskFull"),
    "StreamQuorumLost": ("NodeMissing", "DiskFull", "ReplicaDamaged"),
    "MessagesLost": ("ReplicaDamaged",),
    "StreamUnderReplicated": ("NodeUnhealthy", "NodeRestarting", "RouteDown", "RoleRestarted", "ReplicaQuarantined"),
    "ConsumerNearRetention": ("ConsumerRedelivering",),
    "ConsumerBehind": ("ConsumerRedelivering",),
    "ConnectionsClosed": ("CredentialExpiring",),
    "NoResponders": ("GatewayDown", "LeafnodeMissing", "HubUnreachable", "RouteDown"),
    "SourceSilent": ("RouteDown",),
    "RoleRestarted": ("InternalError",),
}
"""The kinds of the same severity that can bring a kind about."""


class Problem(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One thing that is wrong. The last five fields name what it is about.

    `since` is in RFC 3339. If the servers do not know it, it is when this monitor first saw the problem.
    """

    kind: str
    severity: Severity
    title: str
    cause: str
    action: str
    reason: str = ""
    """Tells the problems of one kind and object apart: the cause of the harm, the limit, or the remote's name."""
    since: str = ""
    is_first_seen: bool = False
    server: str = ""
    account: str = ""
    stream: str = ""
    consumer: str = ""
    leafnode: str = ""


def build_problem(
    kind: str,
    title: str,
    cause: str,
    since_s: float = 0,
    *,
    reason: str = "",
    server: str = "",
    stream: StreamName | None = None,
    consumer: str = "",
    leafnode: str = "",
) -> Problem:
    """`since_s` is 0 if it is unknown. A `stream` without a name stands for its account."""
    return Problem(
        kind=kind,
        severity=KINDS[kind].severity,
        title=title,
        cause=cause,
        action=KINDS[kind].action,
        reason=reason,
        since=rfc3339(int(since_s) * SECOND_NS) if since_s > 0 else "",
        server=server,
        account=stream.account if stream else "",
        stream=stream.stream if stream else "",
        consumer=consumer,
        leafnode=leafnode,
    )


def rank_kinds(problems: Sequence[Problem]) -> dict[str, int]:
    """Return the place in the list of each kind that occurs: the worst first, but a cause above its consequences."""
    present = {problem.kind for problem in problems}
    ranks = dict[str, int]()

    def place(kind: str) -> None:
        if kind in ranks or kind not in present:
            return
        for cause in _CAUSES.get(kind, ()):
            place(cause)
        ranks[kind] = len(ranks)

    for kind in KINDS:
        place(kind)
    return ranks


def first_of_each_kind(problems: Iterable[Problem]) -> list[Problem]:
    counts, kept = Counter[str](), list[Problem]()
    for problem in problems:
        counts[problem.kind] += 1
        if counts[problem.kind] <= PER_KIND_MAX:
            kept.append(problem)
    return kept


class ProblemList(Struct, frozen=True):
    """The response of `/problems`. `omitted` counts the problems beyond the limit for one kind."""

    status: Severity | Literal["ok"]
    problems: list[Problem]
    omitted: int
