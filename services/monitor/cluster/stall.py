"""Explain why a consumer is not making progress."""

from __future__ import annotations

from services.shared.system.reports import ConsumerStatus
from services.shared.wire.quote import quote


def explain_stall(consumer: ConsumerStatus) -> str:
    """Describe the consumer's progress in one sentence, and its blocking keys in another."""
    keys = "; ".join(
        f"{quote(each.key)}, where at least {each.waiting} message(s) wait for the ack of sequence {each.stream_seq} "
        f"(delivered {each.deliveries} time(s))"
        for each in consumer.blocking_keys
    )
    return _explain_progress(consumer) + (f" Its oldest blocking keys are {keys}." if keys else "")


def _explain_progress(consumer: ConsumerStatus) -> str:
    subject = f"Consumer {consumer.name}"
    backlog = f"{consumer.num_pending} undelivered and {consumer.num_ack_pending} unacknowledged message(s)"
    if consumer.held_back:
        return f"{subject} has {backlog}, and is not delivering because {consumer.held_back}."
    if consumer.stuck_since:
        return (
            f"{subject} has {backlog}, and has delivered none since {consumer.stuck_since} for no known reason; "
            "run `nats stream cluster step-down` and report this as a bug."
        )
    if consumer.num_pending:
        return f"{subject} is delivering; it has {backlog}."
    if consumer.num_ack_pending:
        return f"{subject} is waiting for {consumer.num_ack_pending} ack(s), {consumer.num_redelivered} after a redelivery."
    return f"{subject} has delivered every message that matches its filter."
