"""MQTT devices on the `make cluster` deployment, which reconnect to the next node whenever their connection ends."""

import itertools
import math
import shutil
import threading
import time
from collections import Counter
from contextlib import contextmanager, suppress

from paho.mqtt.client import CallbackAPIVersion, Client

from tests.kit.eventually import eventually_blocking

PORTS = (1883, 1884, 1885)


def script_with_mqtt(script, folder):
    """Copy a cluster's script and configuration, and give each node an MQTT listener."""
    copy = shutil.copytree(script.parent, folder / "cluster-with-mqtt") / script.name
    copy.write_text(copy.read_text().replace(" CLIENT_LISTEN=", " MQTT_LISTEN=127.0.0.1:$((1882 + n)) CLIENT_LISTEN="))
    with (copy.parent / "node.conf").open("a") as config:
        config.write("mqtt { listen: $MQTT_LISTEN }\n")
    return copy


def _stay_connected(client, ports, stop):
    while not stop.is_set():
        with suppress(OSError):
            client.connect("127.0.0.1", next(ports))
            while not stop.is_set() and client.loop(0.02) == 0:
                client.user_data_get()()
        stop.wait(0.1)


@contextmanager
def mqtt_workload(*, rate=math.inf):
    """Publish with QoS 2 to a persistent session, and check afterwards that it has received each message once.

    `rate` limits the messages per second.
    """
    received, completed, subscribed = Counter(), [], threading.Event()
    is_publishing, stop, sent = threading.Event(), threading.Event(), []
    due_s = 0.0

    def publish_next():
        nonlocal due_s
        is_ready = is_publishing.is_set() and publisher.is_connected() and len(sent) == len(completed)
        if is_ready and time.monotonic() >= due_s:
            due_s = time.monotonic() + 1 / rate
            sent.append(b"%d" % len(sent))
            publisher.publish("upgrade/commands", sent[-1], 2)

    def subscribe_once(client, _data, _flags, code, _properties):
        if not subscribed.is_set() and not code.is_failure:
            client.subscribe("upgrade/#", 2)

    device = Client(CallbackAPIVersion.VERSION2, "device", clean_session=False, userdata=lambda: None)
    publisher = Client(CallbackAPIVersion.VERSION2, "publisher", clean_session=False, userdata=publish_next)
    device.on_connect, device.on_subscribe = subscribe_once, lambda *_: subscribed.set()
    device.on_message = lambda _client, _data, message: received.update([message.payload])
    publisher.on_publish = lambda *_: completed.append(True)
    threads = [
        threading.Thread(
            target=_stay_connected, args=(client, itertools.islice(itertools.cycle(PORTS), first, None), stop)
        )
        for first, client in enumerate((device, publisher))
    ]
    for thread in threads:
        thread.start()
    try:
        assert subscribed.wait(60)
        is_publishing.set()
        eventually_blocking(lambda: received, within_s=30)
        yield
        before = len(received)
        eventually_blocking(lambda: len(received) > before, within_s=60, what="MQTT messages after the operation")
        is_publishing.clear()
        eventually_blocking(lambda: len(received) == len(completed) == len(sent), within_s=90, what="all MQTT messages")
        assert received == Counter(sent)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
