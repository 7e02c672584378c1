"""An interest stream whose WAL has the changes of consumers that format 10 applies by their filters."""

from tests.operations.samples import fetch, sequences


async def write_interest(js, replicas):
    await js.create_stream("WANTED", retention="interest", num_replicas=replicas)
    for name in ("deleted", "changed", "kept"):
        await js.create_consumer("WANTED", name, filter_subject=f"WANTED.{name}")
    for name in ("deleted", "changed", "kept") * 2:
        await js.publish(f"WANTED.{name}")
    await js.api("CONSUMER.DELETE.WANTED.deleted")
    await js.create_consumer("WANTED", "changed", filter_subject="WANTED.other")


async def check_interest(js):
    await js.wait_for_messages("WANTED", 2)
    assert sequences(await fetch(js, "WANTED", "kept", 2)) == [3, 6]
