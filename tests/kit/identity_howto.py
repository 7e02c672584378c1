"""The examples of docs/howto/identity-provider.md."""

import re

from tests.kit.servers import Server, find_natsfleet
from tests.kit.tools import Tool, find_tool
from tests.kit.warm_starts import REPOSITORY

_PAGE = (REPOSITORY / "docs/howto/identity-provider.md").read_text()


def read_block(heading: str, kind: str) -> str:
    section = _PAGE.partition(f"## {heading}\n")[2]
    return re.search(rf"```{kind}\n(.*?)```", section, re.DOTALL)[1]


async def run_commands(commands: str, server: Server, **environment: str) -> str:
    """Run them in the server's directory, where `nats.conf` is its configuration. Return their output."""
    (server.folder / "nats.conf").write_text(server.config_path.read_text())
    functions = f'nats() {{ "{find_tool("nats")}" "$@"; }}\nnatsfleet() {{ "{find_natsfleet()}" "$@"; }}\n'
    environment |= {"NATS_URL": f"127.0.0.1:{server.client_port}", "PYTHONPATH": str(REPOSITORY)}
    shell = Tool("bash", home=server.folder, environment=environment)
    return (await shell.run("-e", "-o", "pipefail", "-c", functions + commands)).text
