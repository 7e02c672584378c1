"""A tier with small objects and no delays, and what the tests read from it and from a node."""

import random
import re
from base64 import b64decode

from tests.kit.eventually import eventually
from tests.kit.monitoring import get

TIERED = {"natsfleet.tier": "cold", "natsfleet.tier.keep_local": "0"}
NO_DELAYS = 'tier_object_bytes: 32KB, tier_upload_delay: "0s", tier_delete_delay: "0s", tier_stamp_interval: "1s"'
PAYLOAD_BYTES = 2000
WAIT_S = 40


def format_accounts(limits="tiers: cold"):
    return f"""
    accounts {{
      APP {{ jetstream {{ {limits} }}, users: [{{user: app, password: app}}] }}
      OTHER {{ jetstream: enabled, users: [{{user: other, password: other}}] }}
      SYS {{ users: [{{user: sys, password: sys}}] }}
    }}
    system_account: SYS
    """


def format_tier(url):
    return f'fleet {{ tiers {{ cold {{ url: "{url}" }} }}, {NO_DELAYS} }}\n'


def start_node(fleet, name, url, *, limits="tiers: cold", jetstream="", **options):
    config = format_accounts(limits) + fleet.jetstream(name, jetstream) + format_tier(url)
    fleet.start(name, config, monitoring=True, **options)
    return fleet[name]


def make_payload(seq):
    """Each has a text to search for, and does not compress."""
    return (b"message %06d " % seq + random.Random(seq).randbytes(PAYLOAD_BYTES))[:PAYLOAD_BYTES]


def list_payloads(first, last):
    return [make_payload(seq) for seq in range(first, last + 1)]


async def publish(js, stream, first, last):
    for seq in range(first, last + 1):
        assert (await js.publish(f"{stream}.{seq % 4}", make_payload(seq))).get("seq") == seq


async def get_payload(js, stream, seq):
    return b64decode((await js.api(f"STREAM.MSG.GET.{stream}", seq=seq))["message"]["data"])


async def consume(js, stream, count, **config):
    name = f"C{random.getrandbits(32)}"
    await js.create_consumer(stream, name, ack_policy="none", **config)
    await js.pull(stream, name, {"batch": count})
    return [(await js.next_delivery()).payload for _ in range(count)]


async def read_metric(server, name, label=""):
    """Return the sum of the series of a metric that have the text `label`, or None if there is none."""
    rows = re.findall(rf"^natsfleet_{name}(\{{.*\}})? (\S+)$", (await get(server, "/metrics")).text, re.MULTILINE)
    values = [float(value) for labels, value in rows if label in labels]
    return sum(values) if values else None


async def wait_for_metric(server, name, value, label=""):
    async def has_value():
        return await read_metric(server, name, label) == value

    await eventually(has_value, within_s=WAIT_S, what=f"{name} to be {value}")


async def wait_until_tiered(leader, stream, last_seq):
    """Wait until the leader has uploaded and freed the messages up to the last one."""
    await wait_for_metric(leader, "tier_stream_uploaded_sequence", last_seq, f'stream="{stream}"')
    await wait_for_metric(leader, "tier_stream_local_bytes", 0, f'stream="{stream}"')


def list_objects(directory):
    return sorted(directory.glob("*/*/*"))


def find_text(directory, text):
    """Return the files that have the text."""
    found = []
    for path in directory.rglob("*"):
        try:
            found += [path] if path.is_file() and text in path.read_bytes() else []
        except FileNotFoundError:
            continue
    return found
