"""Workers on a shared subscription do each job once. `make faults` runs 100,000 jobs."""

from collections import Counter

import pytest

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually, pace_blocking
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.mqtt import mqtt_block, mqtt_config
from tests.kit.raw_mqtt import PUBACK, ack, raw_mqtt
from tests.kit.servers import ServerKind, running_server

GROUP = "$share/workers/jobs"
ACK_WAIT = 'ack_wait: "2s"'


async def start_worker(clients, server, done, *, work_s, **options):
    """A worker acknowledges each job after it has done it. `done` gets the worker's ID and the job."""

    def work(_client, _data, message):
        done.append((worker.client_id, message.payload))
        pace_blocking(work_s, why="a job takes time")

    worker = await clients(server, **options)
    worker.paho.on_message = work
    await worker.subscribe(GROUP, 1)
    return worker


async def add_jobs(producer, count):
    jobs = [b"%d" % number for number in range(count)]
    for start in range(0, count, 5000):
        await producer.publish_all("jobs", jobs[start : start + 5000], 1)
    return jobs


async def wait_until_done(server, *, within_s=120):
    async with jetstream_client(server) as js:

        async def is_empty():
            return (await js.state("$MQTT_msgs"))["messages"] == 0

        await eventually(is_empty, within_s=within_s, what="all jobs to be acknowledged")


@pytest.mark.parametrize("version", [4, 5])
async def test_backlog_that_takes_longer_than_ack_wait_is_done_once(mqtt5, version):
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config(ACK_WAIT)) as server:
        done, options = [], {"ReceiveMaximum": 1} if version == 5 else {}
        for _ in range(3):
            await start_worker(mqtt5, server, done, work_s=0.1, version=version, **options)
        jobs = await add_jobs(await mqtt5(server), 180)
        await wait_until_done(server)
    assert Counter(job for _, job in done) == Counter(jobs)


async def test_killed_worker_repeats_only_what_it_had_in_flight(tmp_path, mqtt5):
    count, window, done = 100_000 if is_long_run() else 4000, 4, []
    async with jetstream_cluster(tmp_path, more=mqtt_block('ack_wait: "5s"')) as cluster:
        servers = [*cluster.servers.values()] * 2
        victim, *_ = [
            await start_worker(mqtt5, each, done, work_s=0.005, ReceiveMaximum=window) for each in servers[:5]
        ]
        work = victim.paho.on_message

        def work_until_killed(client, data, message):
            work(client, data, message)
            if len(done) > count // 2:
                victim.cut()

        victim.paho.on_message = work_until_killed
        jobs = await add_jobs(await mqtt5(servers[0]), count)
        await wait_until_done(servers[0], within_s=900)
    assert victim.disconnect_reason is not None
    repeated = Counter(job for _, job in done) - Counter(jobs)
    assert {job for _, job in done} == set(jobs) and repeated.total() <= window
    assert repeated.keys() <= {job for name, job in done if name == victim.client_id}


@pytest.mark.parametrize("version", [4, 5])
async def test_stuck_worker_holds_only_its_share(mqtt5, version):
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config(f"{ACK_WAIT}, max_ack_pending: 80")) as server:
        stuck, done = await mqtt5(server, version=version, manual_ack=True), []
        await stuck.subscribe(GROUP, 1)
        await start_worker(mqtt5, server, done, work_s=0)
        jobs = await add_jobs(await mqtt5(server), 1000)
        await eventually(lambda: len(done) + len(stuck.messages) == len(jobs), within_s=60)
        assert len(stuck.messages) == 10
        stuck.cut()
        await wait_until_done(server)
    assert Counter(job for _, job in done) == Counter(jobs)


async def test_job_that_is_acknowledged_after_unsubscribe_is_not_repeated(mqtt5):
    config = mqtt_config(ACK_WAIT)
    async with running_server(ServerKind.NATSFLEET, config=config) as server, raw_mqtt(server, version=5) as leaving:
        await leaving.connect("leaving", properties=b"\x21\0\1")
        await leaving.subscribe(GROUP, 1)
        jobs, done = await add_jobs(await mqtt5(server), 5), []
        first = await leaving.next_publish()
        await start_worker(mqtt5, server, done, work_s=0)
        await leaving.unsubscribe(GROUP)
        await leaving.send(ack(PUBACK, first.id))
        await wait_until_done(server)
    assert Counter([first.payload, *(job for _, job in done)]) == Counter(jobs)


async def test_message_goes_to_a_member_that_may_read_it(mqtt5):
    denied = 'permissions { subscribe { deny: "jobs.secret" } }'
    users = f"{{ user: trusted, password: p }}, {{ user: limited, password: p, {denied} }}"
    config = mqtt_config() + f"authorization {{ users: [{users}] }}"
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        trusted = await mqtt5(server, user="trusted", password="p")
        limited = await mqtt5(server, user="limited", password="p")
        await limited.subscribe("$share/workers/jobs/+", 1)

        # The only member that may read the message is not ready yet.
        await trusted.publish("jobs/secret", "early", 1)
        await trusted.publish("jobs/open", "marker", 1)
        assert await limited.payloads(1) == [b"marker"]
        await trusted.subscribe("$share/workers/jobs/+", 1)
        assert await trusted.payloads(1) == [b"early"]

        jobs = [b"%02d" % number for number in range(20)]
        await trusted.publish_all("jobs/secret", jobs, 1)
        assert sorted(await trusted.payloads(len(jobs))) == jobs
        await limited.expect_nothing()


async def test_message_waits_for_an_absent_member_and_is_dropped_only_if_no_member_may_read_it(mqtt5):
    users = """authorization { users: [
        { user: producer, password: p }
        { user: trusted, password: p, permissions { subscribe { deny: "jobs.sealed" } } }
        { user: limited, password: p, permissions { subscribe { deny: ["jobs.sealed", "jobs.secret"] } } }
    ] }"""
    async with (
        running_server(ServerKind.NATSFLEET, config=mqtt_config() + users + "\nno_auth_user: producer") as server,
        jetstream_client(server) as js,
    ):
        lasting = {"user": "trusted", "password": "p", "clean": False, "SessionExpiryInterval": 600}
        trusted, limited = await mqtt5(server, "trusted", **lasting), await mqtt5(server, user="limited", password="p")
        for member in (trusted, limited):
            await member.subscribe("$share/workers/jobs/+", 1)
        await trusted.disconnect()
        producer = await mqtt5(server)
        for topic in ("secret", "sealed"):
            await producer.publish(f"jobs/{topic}", topic, 1)

        async def is_later_one_dropped():
            return "error" in await js.api_unchecked("STREAM.MSG.GET.$MQTT_msgs", seq=2)

        await eventually(is_later_one_dropped, within_s=30)
        trusted = await mqtt5(server, "trusted", **lasting)
        assert await trusted.payloads(1) == [b"secret"]
        await limited.expect_nothing()
