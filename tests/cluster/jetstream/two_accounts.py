"""A cluster with the accounts A and B, in which each node has its name as a tag."""

from tests.kit.jetstream import jetstream_client

ACCOUNTS = """
accounts {
  A { jetstream: enabled, users: [{user: a, password: a}] }
  B { jetstream: enabled, users: [{user: b, password: b}] }
  SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS, no_auth_user: a
"""
TAGS = {name: name for name in ("n1", "n2", "n3")}


async def find_meta_leader_and_follower(cluster):
    async with cluster.client("n1") as js:
        await js.create_stream_when_ready("FIRST", num_replicas=3)
    async with jetstream_client(cluster.servers["n1"], "sys") as system:
        reply = await system.request("$SYS.REQ.SERVER.PING.JSZ", b'{"leader_only": true}')
    leader = reply.json()["server"]["name"]
    return leader, next(name for name in cluster.names if name != leader)
