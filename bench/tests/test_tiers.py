"""The reader of the benchmark of tiered storage notices a message that is missing or wrong."""

import json
import sys
from pathlib import Path

import pytest

from bench.comparison.rounds import RoundFailedError
from bench.jetstream.deployment import Deployment
from bench.kit.servers import LaunchSpec
from bench.tiers.stream import NumberedStream
from tests.kit.eventually import eventually_blocking


def test_replay_checks_every_message(tmp_path: Path) -> None:
    command = (str(Path(sys.executable).with_name("natsfleet")), "server")
    with Deployment(LaunchSpec(label="ours", command=command, directory=tmp_path), replicas=1) as deployment:
        stream = NumberedStream(deployment, "S", message_bytes=64)
        stream.append(10)
        stream.append(20)
        faults = []
        stream.replay(first=1, messages=30, faults=[lambda: faults.append("first"), lambda: faults.append("second")])
        assert faults == ["first", "second"]

        with deployment.client() as client:
            client.send("S.31", "x" * 64)
            assert eventually_blocking(lambda: client.receive(1))[0].succeeded
        with pytest.raises(RoundFailedError, match="published as message 31"):
            stream.replay(first=21, messages=11)

        deployment.call("STREAM.MSG.DELETE.S", json.dumps({"seq": 15, "no_erase": True}))
        with pytest.raises(RoundFailedError, match="published as message 15"):
            stream.replay(first=1, messages=20)
