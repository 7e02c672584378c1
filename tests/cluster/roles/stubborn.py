"""A role that reports readiness and then ignores all control commands."""

import threading

from natsfleet.shared.process.control import ControlChannel, Ready
from natsfleet.shared.process.role_plan import RolePlan


def run(plan: RolePlan) -> int:
    assert plan.control is not None
    ControlChannel(plan.control).send(Ready())
    threading.Event().wait()
    return 0
