"""Runs `natsfleet backup` and `natsfleet restore` as a user does, and the data that their tests share."""

import json
import random

from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool
from tests.operations.samples import url

ACCOUNTS = """
accounts {
  APP { jetstream: enabled, users: [{user: app, password: app}] }
  "../Größe 2.*" { jetstream: enabled, users: [{user: odd, password: odd}] }
  SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS
"""
ODD_ACCOUNT = "../Größe 2.*"


class Commands:
    """The commands on one backup. `server` and `user` may be replaced between them."""

    def __init__(self, home, server, *, user="app", location="backup", environment=None, flags=()):
        self.tool = Tool(find_natsfleet(), home=home, environment=environment)
        self.server, self.user, self.location, self.flags = server, user, location, flags
        self.folder = home / location

    def arguments(self, command, *flags):
        """`command` is backup, restore, list, verify or prune."""
        if command in ("backup", "restore"):
            return [command, self.location, *self.flags, *flags, "--server", url(self.server, self.user)]
        return ["backup", command, self.location, *self.flags, *flags]

    async def run(self, command, *flags, fails=False):
        """Return the JSON result, with the other output as `text`."""
        result = await self.tool.run(*self.arguments(command, *flags), "--json", fails=fails)
        assert "Traceback" not in result.err, result.err
        return json.loads(result.out) | {"text": result.err}

    async def refusal(self, command, *flags):
        return (await self.run(command, *flags, fails=True))["error"]

    def chunks(self):
        """Return the data files in a directory, oldest first."""
        return sorted(self.folder.glob("data/*/*"), key=lambda path: path.stat().st_mtime_ns)


async def publish_random(js, subject, count, *, size=1_000_000):
    """Publish messages that do not compress."""
    for _ in range(count):
        assert "seq" in await js.publish(subject, random.randbytes(size))


def flip_bit(path, offset=-1):
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)
