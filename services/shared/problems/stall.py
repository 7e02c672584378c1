"""Explain why a consumer is not making progress."""

from __future__ import annotations

from natsfleet.shared.problems.formatting import format_duration
from natsfleet.shared.system.reports import BlockingKey, ConsumerStatus, Trend
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.quote import quote


def explain_stall(consumer: ConsumerStatus) -> str:
    """Describe the consumer's progress, what it has given up, its trend and its blocking keys."""
    sentences = [_explain_progress(consumer)]
    if consumer.num_given_up:
        sentences.append(f"It has given up {counted(consumer.num_given_up, 'message')} at max_deliver, without an ack.")
    if consumer.trend is not None:
        sentences += _explain_trend(consumer.trend)
    if keys := "; ".join(map(_describe_key, consumer.blocking_keys)):
        sentences.append(f"Its oldest blocking keys are {keys}.")
    return " ".join(sentences)


def _describe_key(key: BlockingKey) -> str:
    waiting = (
        f"at least {counted(key.waiting, 'message waits', 'messages wait')}" if key.waiting else "the consumer waits"
    )
    times = counted(key.deliveries, "time")
    return f"that of sequence {key.stream_seq} (delivered {times}), for whose ack {waiting}"


def _format_rate(per_s: float) -> str:
    return f"{per_s:,.0f}" if per_s >= 10 else f"{per_s:.2g}"


def _count_rate(per_s: float, singular: str, plural: str) -> str:
    return f"{(rate := _format_rate(per_s))} {singular if rate == '1' else plural}"


def _explain_trend(trend: Trend) -> list[str]:
    sentences = []
    if trend.oldest_age_s >= 1:
        tolerated = f", and it tolerates {format_duration(trend.tolerated_s)}" if trend.tolerated_s else ""
        sentences.append(f"Its oldest waiting message has waited for {format_duration(trend.oldest_age_s)}{tolerated}.")
    if trend.in_per_s or trend.out_per_s or trend.retries_per_s:
        retries = f", with {_count_rate(trend.retries_per_s, 'NAK or ack timeout', 'NAKs or ack timeouts')}"
        arrivals = _count_rate(trend.in_per_s, "message arrives", "messages arrive")
        rates = f"{arrivals} and it finishes {_format_rate(trend.out_per_s)}"
        sentences.append(f"Each second, {rates}{retries if trend.retries_per_s else ''}.")
    if trend.caught_up_in_s is not None:
        sentences.append(f"At that rate, it catches up in {format_duration(trend.caught_up_in_s)}.")
    if trend.overtaken_in_s is not None:
        when = f"in {format_duration(trend.overtaken_in_s)}" if trend.overtaken_in_s >= 1 else "now"
        sentences.append(f"The stream's limits will remove waiting messages {when}.")
    if trend.concern and trend.last_pull_s is not None:
        sentences.append(f"A client last pulled {format_duration(trend.last_pull_s)} ago.")
    return sentences


def _explain_progress(consumer: ConsumerStatus) -> str:
    subject = f"Consumer {consumer.name}"
    backlog = f"{consumer.num_pending:,} undelivered and {counted(consumer.num_ack_pending, 'unacknowledged message')}"
    if (trend := consumer.trend) is not None and trend.failing_seq:
        limit = f", while {consumer.held_back}" if "max_ack_pending" in (consumer.held_back or "") else ""
        return f"{subject} has {backlog}, and redelivers sequence {trend.failing_seq} again and again{limit}."
    if trend is not None and trend.pull_error and not trend.out_per_s:
        return f"{subject} has {backlog}, and refuses its clients' pull requests with {quote(trend.pull_error)}."
    if consumer.held_back:
        return f"{subject} has {backlog}, and is not delivering because {consumer.held_back}."
    if consumer.stuck_since:
        return (
            f"{subject} has {backlog}, and has delivered none since {consumer.stuck_since} for no known reason; "
            "run 'nats stream cluster step-down' and report this as a bug."
        )
    if consumer.num_pending:
        return f"{subject} is delivering; it has {backlog}."
    if consumer.num_ack_pending:
        acks = counted(consumer.num_ack_pending, "ack")
        return f"{subject} is waiting for {acks}, {consumer.num_redelivered:,} after a redelivery."
    return f"{subject} has delivered every message that matches its filter."
