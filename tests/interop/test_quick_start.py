"""Run the README's quick start commands against `natsfleet up`."""

import re
import shlex

from tests.kit.tools import Tool
from tests.kit.warm_starts import REPOSITORY


async def test_readme_quick_start(fleet):
    fleet.start("n1", f'fleet {{ data_dir: "{fleet.folder}/data" }}', subcommand="up", monitoring=True)
    url = f"nats://127.0.0.1:{fleet['n1'].client_port}"
    printed = {}
    for command in re.findall(r"^nats (.+)$", (REPOSITORY / "README.md").read_text(), re.MULTILINE):
        args = shlex.split(command, comments=True)
        printed[" ".join(args[:2])] = (await Tool("nats", home=fleet.folder).run("-s", url, *args)).text
    assert "first order" in printed["consumer next"]
    assert "blue" in printed["kv put"]
    assert (fleet.folder / "data" / "jetstream").is_dir()
