"""The README's first commands work against `natsfleet up`."""

import re
import shlex

from tests.kit.tools import Tool
from tests.kit.warm_starts import REPOSITORY


async def test_the_readme_quick_start_works(fleet):
    fleet.start("n1", f'fleet {{ data_dir: "{fleet.folder}/data" }}', subcommand="up", monitoring=True)
    url = f"nats://127.0.0.1:{fleet['n1'].client_port}"
    printed = {}
    for command in re.findall(r"^nats (.+)$", (REPOSITORY / "README.md").read_text(), re.MULTILINE):
        words = shlex.split(command, comments=True)
        printed[" ".join(words[:2])] = (await Tool("nats", home=fleet.folder).run("-s", url, *words)).text
    assert "first order" in printed["consumer next"]
    assert "blue" in printed["kv put"]
    assert (fleet.folder / "data" / "jetstream").is_dir()
