"""Explain why a consumer is not making progress."""

from __future__ import annotations

from services.shared.system.reports import ConsumerStatus


def explain_stall(consumer: ConsumerStatus) -> str:
    """Describe the consumer's progress in one sentence."""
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
