"""A sample of `python -m tests.faults.planned`, which also measures the waits."""

import pytest

from tests.faults.planned.clients import client_command, list_errors
from tests.faults.planned.events import planned_events
from tests.kit.servers import ServerKind


@pytest.mark.parametrize(("event", "count"), [("step_down", 8), ("move", 3), ("scale", 4), ("rolling_restart", 1)])
async def test_planned_event_fails_no_request(tmp_path, event, count):
    async with planned_events(ServerKind.NATSFLEET, tmp_path) as events:
        reports = await events.run(event, count, {"nats-py": client_command("nats-py")})
    assert list_errors(reports) == {}
    assert set(reports["nats-py"]) == {"publish", "pull", "ack", "put", "get", "watch", "upload", "download", "API"}
