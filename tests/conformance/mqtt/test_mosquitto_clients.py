"""The command line clients of mosquitto."""

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.mqtt import mqtt_config, mqtt_port, unique
from tests.kit.tools import Tool


class Commands:
    def __init__(self, port, home, *args):
        self.sub, self.pub, self.rr = (
            Tool(f"mosquitto_{name}", home=home, base_args=["-h", "127.0.0.1", "-p", str(port), *args])
            for name in ("sub", "pub", "rr")
        )

    async def read(self, count, *args):
        """Return the lines of the next messages."""
        return (await self.sub.run("-C", str(count), "-W", "20", *args)).out.splitlines()


@pytest.fixture
def v3(server, tmp_path):
    return Commands(mqtt_port(server), tmp_path, "-V", "mqttv311")


@pytest.fixture
def v5(broker, tmp_path):
    return Commands(broker, tmp_path, "-V", "mqttv5")


async def until_received(commands, publish, *args):
    """Repeat a publish until a new subscriber has one message, and return its line."""
    async with trio.open_nursery() as nursery:

        async def repeat():
            while True:
                await commands.pub.run(*publish)

        nursery.start_soon(repeat)
        (line,) = await commands.read(1, *args)
        nursery.cancel_scope.cancel()
    return line


@pytest.mark.parametrize("qos", "012")
async def test_live_and_retained_messages(v3, qos):
    topic = unique()
    assert (
        await until_received(
            v3, ["-t", f"{topic}/a", "-q", qos, "-m", "live"], "-t", f"{topic}/#", "-q", qos, "-F", "%q %r %p"
        )
        == f"{qos} 0 live"
    )
    await v3.pub.run("-t", f"{topic}/b", "-q", qos, "-m", "kept", "-r")
    assert await v3.read(1, "-t", f"{topic}/b", "-q", qos, "-F", "%q %p") == [f"{qos} kept"]


@pytest.mark.parametrize("qos", "12")
async def test_persistent_session(v3, qos):
    topic = unique()
    session = ("-c", "-i", unique(), "-q", qos, "-t", topic)
    await v3.sub.run(*session, "-E")
    await v3.pub.run("-t", topic, "-q", qos, "-l", stdin=b"1\n2\n3\n")
    assert await v3.read(3, *session) == ["1", "2", "3"]


async def test_will_of_a_killed_client(v3, server, mqtt3):
    topic, watcher = unique(), await mqtt3(server)
    await watcher.subscribe(topic, 1)
    await watcher.publish(f"{topic}/ready", "ready", 1, retain=True)
    will = ("--will-topic", topic, "--will-payload", "killed", "--will-qos", "1")
    async with v3.sub.running("-t", f"{topic}/ready", *will) as running:
        await eventually(lambda: "ready" in running.text())
    assert await watcher.payloads(1) == [b"killed"]


async def test_tls_and_password(shared_server, tmp_path, authority):
    own = authority.issue_server("mosquitto")
    tls = (
        f'tls {{ cert_file: "{own.cert_file}", key_file: "{own.key_file}" }}, authorization {{ user: u, password: p }}'
    )
    commands = Commands(
        mqtt_port(shared_server(mqtt_config(tls))), tmp_path, "--cafile", str(authority.ca_file), "-u", "u"
    )
    await commands.pub.run("-P", "p", "-t", "a", "-q", "1", "-m", "secret", "-r")
    assert await commands.read(1, "-P", "p", "-t", "a") == ["secret"]
    assert "not authorised" in (await commands.pub.run("-P", "x", "-t", "a", "-m", "m", fails=True)).text


async def test_properties_wait_in_a_session_with_expiry(v5):
    topic = unique()
    session = (
        "-c",
        "-x",
        "60",
        "-i",
        unique(),
        "-q",
        "2",
        "-t",
        topic,
        "-D",
        "subscribe",
        "subscription-identifier",
        "5",
    )
    await v5.sub.run(*session, "-E")
    values = (
        ("user-property", "unit", "K"),
        ("content-type", "text/plain"),
        ("message-expiry-interval", "600"),
        ("response-topic", "back"),
    )
    await v5.pub.run(
        "-t", topic, "-q", "2", "-m", "m", *(word for value in values for word in ("-D", "publish", *value))
    )
    (line,) = await v5.read(1, *session, "-F", "%q %p %P %C %R %S %E")
    assert line.rpartition(" ")[0] == "2 m unit:K text/plain back 5" and 500 < int(line.split()[-1]) <= 600


async def test_shared_subscription_and_topic_alias(v5):
    topic = unique()
    session = ("-c", "-x", "60", "-i", unique(), "-q", "1", "-t", f"$share/g/{topic}")
    await v5.sub.run(*session, "-E")
    await v5.pub.run("-t", topic, "-q", "1", "-l", "-D", "publish", "topic-alias", "1", stdin=b"1\n2\n3\n")
    assert await v5.read(3, *session, "-v", "-D", "connect", "receive-maximum", "1") == [f"{topic} {n}" for n in "123"]


async def test_delayed_will_and_retain_as_published(v5, broker, mqtt5):
    topic, watcher = unique(), await mqtt5(broker)
    await watcher.subscribe(topic, 1)
    will = (
        "--will-topic",
        topic,
        "--will-payload",
        "late",
        "-D",
        "will",
        "will-delay-interval",
        "1",
        "-x",
        "60",
        "-c",
        "-i",
        unique(),
    )
    await watcher.publish(f"{topic}/ready", "ready", 1, retain=True)
    async with v5.sub.running("-t", f"{topic}/ready", "--retain-as-published", "-F", "%r %p", *will) as running:
        await eventually(lambda: "1 ready" in running.text())
        await watcher.publish(f"{topic}/ready", "again", 1, retain=True)
        await eventually(lambda: "1 again" in running.text())
    assert await watcher.payloads(1) == [b"late"]


async def test_request_and_denied_publish(v5, broker, mqtt5):
    topic, responder = unique(), await mqtt5(broker)
    await responder.subscribe(topic)

    async def respond():
        request = (await responder.next_message()).properties
        await responder.publish(request.ResponseTopic, "pong", CorrelationData=request.CorrelationData)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(respond)
        request = ("-t", topic, "-e", f"{topic}/back", "-m", "ping", "-D", "publish", "correlation-data", "42")
        assert (await v5.rr.run(*request, "-W", "20")).out == "pong\n"
    assert "Not authorized" in (await v5.pub.run("-u", "limited", "-t", "denied/a", "-q", "1", "-m", "m")).text
