"""The unfinished purge of an account, which the configuration no longer has when the store is opened."""

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import ACCOUNTS

WITH_PURGED_ACCOUNT = ACCOUNTS.replace(
    "SYS {", "GONE { jetstream: enabled, users: [{user: gone, password: gone}] }, SYS {"
)


def has_purge(version, jetstream):
    """One store has it. The unencrypted ones end with a payload file instead."""
    return version >= 11 and jetstream == "key: fixture"


async def write_purge(cluster):
    """The caller must kill the nodes next."""
    async with cluster.client(user="gone") as js, cluster.client(user="sys") as system:
        for number in range(200):
            await js.create_stream(f"S{number}")
        await system.send("$JS.API.ACCOUNT.PURGE.GONE")

        async def has_begun():
            return (await js.api("STREAM.NAMES"))["total"] == 0

        await eventually(has_begun, what="the purge to begin")


async def check_purge(cluster):
    await cluster.wait_for_log("n1", 'JetStream has purged account "GONE"')
