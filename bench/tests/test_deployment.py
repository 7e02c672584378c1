"""The JetStream benchmarks' probe and recovery measurements, against real servers."""

from pathlib import Path

from bench.jetstream import operations, probe
from bench.jetstream.deployment import Deployment
from bench.kit.servers import LaunchSpec
from bench.noisy_neighbour.loads import CONFIG
from bench.scale import recovery
from tests.kit.servers import find_natsfleet

SECONDS_MAX = 60.0


def deploy(directory: Path, *, replicas: int, config: str = "") -> Deployment:
    launch = LaunchSpec(label="ours", command=(find_natsfleet(), "server"), directory=directory)
    return Deployment(launch, generator=Path("unused"), replicas=replicas, config=config, monitored=True)


def test_probe_counts_the_refused_publishes_of_its_account(tmp_path: Path) -> None:
    with deploy(tmp_path, replicas=1, config=CONFIG) as deployment:
        deployment.create_stream(probe.STREAM, probe.SUBJECT, user="probed", max_msg_size=1)
        port = deployment.server(0).load_port
        with probe.probing(port, ["publish", "account info"], per_second=100, user="probed") as latencies:
            assert deployment.call("INFO")["streams"] == 0
    assert latencies["publish"].failed == latencies["publish"].requests > 0
    assert latencies["account info"].failed < latencies["account info"].requests


def test_leader_is_replaced_and_restarted_on_its_store(tmp_path: Path) -> None:
    with deploy(tmp_path, replicas=3) as deployment:
        deployment.create_stream("S0", "s0.>")
        create = operations.CREATE_CONSUMER.numbered(0)
        deployment.call(create.subject.removeprefix("$JS.API."), create.body)
        victim, checks = recovery.stream_leader(deployment), recovery.sample_checks(operations.CONSUMER_INFO, 1)

        recovery.fail_over(deployment, victim, checks, seconds_max=SECONDS_MAX)
        assert deployment.server(victim).processes() == ()
        with deployment.client(victim + 1) as client:
            assert client.request_until_accepted("STREAM.INFO.S0")["state"]["messages"] > 0

        recovery.restart(deployment, victim, checks, seconds_max=SECONDS_MAX)
        with deployment.client(victim) as client:
            assert client.request_until_accepted("STREAM.INFO.S0")["state"]["consumer_count"] == 1
    assert deployment.processes() == ()
