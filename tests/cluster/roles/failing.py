"""A role that reports a permanent startup failure."""

from natsfleet.shared.process.control import ControlChannel, Failed
from natsfleet.shared.process.role_plan import RolePlan


def run(plan: RolePlan) -> int:
    assert plan.control is not None
    ControlChannel(plan.control).send(Failed(text="The disk is missing"))
    return 1
