"""MQTT's guarantees in a cluster whose nodes are killed or frozen."""

import itertools
import random
import threading
from collections import Counter, defaultdict

import trio
from paho.mqtt.client import CallbackAPIVersion, Client, MQTTv5, MQTTv311
from paho.mqtt.packettypes import PacketTypes

from tests.faults.lengths import cycles, is_long_run
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.mqtt import mqtt_block, mqtt_port, properties

WINDOW = 20
PROGRESS = 100
"""Messages that every client handles between two faults."""


class Device:
    """A paho client with a persistent session. After losing its connection, it resumes the session on another node."""

    def __init__(self, name, ports, *, version):
        self.name, self.port = name, 0
        self.sessions_present, self.nodes = [], set()
        self._ports, self._version = ports, version
        self._stopped = threading.Event()
        protocol, clean = (MQTTv5, None) if version == 5 else (MQTTv311, False)
        self.paho = Client(CallbackAPIVersion.VERSION2, name, clean, protocol=protocol, reconnect_on_failure=False)
        self.paho.on_connect = self._on_connect
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self):
        self._thread.start()

    def stop(self):
        self._stopped.set()
        self._thread.join()

    def step(self):
        """Runs between reads while connected."""

    def _on_connect(self, _client, _data, flags, code, _properties):
        if not code.is_failure:
            self.sessions_present.append(flags.session_present)
            self.nodes.add(self.port)

    def _run(self):
        choices = random.Random(self.name)
        lasting = properties(PacketTypes.CONNECT, SessionExpiryInterval=3600, ReceiveMaximum=WINDOW)
        options = {"clean_start": False, "properties": lasting} if self._version == 5 else {}
        while not self._stopped.wait(0.02):
            self.port = choices.choice([port for port in self._ports() if port != self.port] or [self.port])
            try:
                self.paho.connect("127.0.0.1", self.port, 10, **options)
            except OSError:
                continue
            while not self._stopped.is_set() and self.paho.loop(0.02) == 0:
                if self.paho.is_connected():
                    self.step()


class Publisher(Device):
    def __init__(self, name, ports, *, version, qos):
        super().__init__(name, ports, version=version)
        self.qos, self.sent, self.acked, self.limit = qos, 0, 0, float("inf")
        self.codes = set()
        self.paho.on_publish = self._on_publish

    def _on_publish(self, _client, _data, _mid, code, _properties):
        self.acked += 1
        self.codes.add(code.value)

    def step(self):
        while self.sent - self.acked < WINDOW and self.sent < self.limit:
            self.paho.publish(f"load/{self.name}", str(self.sent), self.qos)
            self.sent += 1


class Subscriber(Device):
    def __init__(self, name, ports, *, version, topic, qos):
        super().__init__(name, ports, version=version)
        self.received = defaultdict(list)
        self.is_subscribed, self._filter = False, (topic, qos)
        self.paho.on_message = lambda _client, _data, m: self.received[m.topic[5:]].append(int(m.payload))
        self.paho.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)

    def step(self):
        if self._filter:  # only once: the session must keep it
            self.paho.subscribe(*self._filter)
            self._filter = None

    def count(self, publisher):
        return max(self.received[publisher.name][-PROGRESS:], default=-1) + 1


async def read_load_stream(cluster):
    """Return the numbers that the stream has of each publisher."""
    numbers = defaultdict(list)
    async with cluster.client() as js:
        count = (await js.state("LOAD"))["messages"]
        await js.create_consumer("LOAD", "reader", ack_policy="none")
        await js.pull("LOAD", "reader", {"batch": count})
        for _ in range(count):
            message = await js.next_delivery()
            numbers[message.subject.removeprefix("load.")].append(int(message.payload))
    return numbers


async def test_acknowledged_messages_survive_kills_and_sessions_move(tmp_path):
    async with jetstream_cluster(tmp_path, more=mqtt_block()) as cluster:
        ports = {name: mqtt_port(server) for name, server in cluster.servers.items()}

        async with cluster.client() as js:
            await js.create_stream_when_ready("LOAD", subjects=["load.*"], num_replicas=3)

        def live_ports():
            return list(ports.values())

        kinds = list(itertools.product((4, 5), (1, 2)))
        publishers = [Publisher(f"p{version}{qos}", live_ports, version=version, qos=qos) for version, qos in kinds]
        subscribers = [Subscriber(f"s{v}{qos}", live_ports, version=v, topic="load/+", qos=qos) for v, qos in kinds]
        workers = [Subscriber(f"w{n}", live_ports, version=5, topic="$share/g/load/+", qos=1) for n in range(2)]
        devices = [*subscribers, *workers, *publishers]

        async def wait_for_progress():
            goals = {publisher: publisher.sent + PROGRESS for publisher in publishers}
            for publisher, goal in goals.items():
                publisher.limit = goal + 10 * PROGRESS
            await eventually(
                lambda: all(s.count(p) >= goal for s in subscribers for p, goal in goals.items()),
                within_s=60,
                what="progress of all clients",
            )
            for publisher in publishers:
                publisher.limit = publisher.sent + 10 * PROGRESS

        try:
            for device in (*subscribers, *workers):
                device.start()
            await eventually(lambda: all(s.is_subscribed for s in (*subscribers, *workers)), within_s=60)
            for publisher in publishers:
                publisher.start()
            kills = cycles(20) if is_long_run() else 3
            for name in itertools.islice(itertools.cycle(cluster.names), kills):
                await wait_for_progress()
                await cluster.kill(name)
                del ports[name]
                await wait_for_progress()
                await cluster.start(name)
                ports[name] = mqtt_port(cluster.servers[name])
                for stream in ("$MQTT_msgs", "$MQTT_sessions", "$MQTT_rmsgs", "LOAD"):
                    await cluster.wait_caught_up(stream, via=name)
            for publisher in publishers:
                publisher.limit = 0
            await eventually(lambda: all(p.acked == p.sent for p in publishers), within_s=60, what="all acks")

            def has_everything(*group):
                return all(len({n for s in group for n in s.received[p.name]}) == p.sent for p in publishers)

            await eventually(lambda: all(map(has_everything, subscribers)), within_s=60, what="all messages")
            await eventually(lambda: has_everything(*workers), within_s=90, what="all messages of the shared group")
        finally:
            for device in devices:
                if device.sessions_present:
                    device.stop()
        stored = await read_load_stream(cluster)

    for publisher in publishers:
        numbers = stored[publisher.name]
        once = numbers if publisher.qos == 2 else list(dict.fromkeys(numbers))
        assert once == list(range(publisher.sent)), "lost, repeated or reordered in the stream"
    for (_, subscribed), subscriber in zip(kinds, subscribers, strict=True):
        for publisher in publishers:
            received = subscriber.received[publisher.name]
            assert list(dict.fromkeys(received)) == list(range(publisher.sent)), "lost or reordered"
            if subscribed == publisher.qos == 2:
                assert [number for number, count in Counter(received).items() if count > 1] == []
    # A PUBREL that is repeated after a reconnect may find its identifier already released.
    assert all(publisher.codes <= {0, 0x92} for publisher in publishers)
    assert all(all(device.sessions_present[1:]) and len(device.nodes) > 1 for device in devices)
    resumed = sum(len(device.sessions_present) - 1 for device in devices)
    print(f"{kills} kills, {sum(p.sent for p in publishers)} messages, {resumed} sessions resumed")


async def test_will_of_a_killed_node_is_published_and_its_session_expires(tmp_path, mqtt5):
    async with jetstream_cluster(tmp_path, more=mqtt_block('js_api_timeout: "20s"')) as cluster:
        watcher, survivor = await mqtt5(cluster.servers["n1"]), await mqtt5(cluster.servers["n3"])
        await watcher.subscribe("status", 2)
        device = await mqtt5(cluster.servers["n2"], will={"topic": "status", "payload": "offline", "qos": 2})
        await device.subscribe("commands", 1)
        await cluster.kill("n2")
        assert (await watcher.next_message(within_s=60)).payload == b"offline"
        async with cluster.client("n1") as js:

            async def has_one_consumer():
                return (await js.state("$MQTT_msgs"))["consumer_count"] == 1

            await eventually(has_one_consumer)
        await watcher.expect_nothing()
        await survivor.expect_nothing()


async def test_frozen_node_closes_a_connection_that_was_taken_over(tmp_path, mqtt5):
    async with jetstream_cluster(tmp_path, more=mqtt_block('js_api_timeout: "20s"')) as cluster:
        old = await mqtt5(cluster.servers["n1"], "device", SessionExpiryInterval=60)
        await old.subscribe("commands", 2)
        cluster.pause("n1")
        try:
            new = await mqtt5(cluster.servers["n2"], "device", clean=False, SessionExpiryInterval=60)
        finally:
            cluster.resume("n1")
        assert new.session_present and await old.closed() == 0x8E
        with trio.fail_after(30):
            await new.publish("commands", "m", 2)
        assert await new.payloads(1) == [b"m"] and not old.messages
