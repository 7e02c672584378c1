"""Lists the flags, routes, JSON fields and metrics that a build offers. To record those of a release:

build=$PWD/.tools/releases/COMMIT
PATH=$build/bin:$PWD/.venv/bin:$PATH .venv/bin/python -m tests.golden.surface $build > tests/golden/released/VERSION.txt

`natsfleet container` looks for the server on PATH.
"""

import re
import subprocess
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

import trio
from prometheus_client.parser import text_string_to_metric_families

from tests.kit.deployments import deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, find_natsfleet

_STREAM = "account=APP&stream=ORDERS"
PAGES = f"""/ /varz /connz?subs=detail&auth=true /connz?state=closed /routez /gatewayz /leafz?subs=true /subsz?subs=true
    /accountz /accountz?acc=APP /accstatz?unused=true /healthz /healthz?details=true /raftz /ipqueuesz /stacksz /debug/vars
    /jsz?accounts=true&streams=true&consumers=true&config=true&raft=true /metrics /ui /ui/data /problems /safe-to-stop
    /why/stall?{_STREAM} /why/quorum?{_STREAM} /why/delivery?account=APP&subject=ORDERS.new
    /why/permission?user=app&subject=a&op=pub""".split()
API_CALLS = (
    "INFO",
    "STREAM.INFO.ORDERS",
    "STREAM.LIST",
    "STREAM.NAMES",
    "CONSUMER.INFO.ORDERS.C",
    "CONSUMER.LIST.ORDERS",
)
_FIELD = re.compile(r"[a-z][a-z0-9_]*")
"""Other keys are the names of objects."""
_PASSING = re.compile(
    r"\.(lag|pending_size|pending_bytes|rtt|stalls|inflight|offline|problems\..*|http_req_stats\..*)$"
)
"""These fields are absent while they are zero or empty."""


def list_fields(value, path):
    if isinstance(value, list):
        return {field for each in value for field in list_fields(each, path)}
    items = value.items() if isinstance(value, dict) else ()
    below = (list_fields(each, f"{path}.{key if _FIELD.fullmatch(key) else '*'}") for key, each in items)
    return {path}.union(*below)


def list_flags(program, *command):
    """Return a command and its flags, and do the same for the commands that its help lists."""
    text = subprocess.run([program, *command, "--help"], capture_output=True, text=True, check=False, timeout=60).stdout
    name = " ".join(("natsfleet", *command))
    found = {name, *(f"{name} {flag}" for flag in re.findall(r"(?<![\w-])--?[a-zA-Z][\w-]*", text))}
    for first, seconds in [] if command else re.findall(r"(?m)^  ([a-z][a-z_-]+) \[?([a-z]+\|[a-z|]+)?", text):
        found = found.union(*(list_flags(program, first, *each.split()) for each in {"", *seconds.split("|")}))
    return found


async def list_pages(server):
    found = set()
    for page in PAGES:
        if (response := await get(server, page)).status == 404:
            continue
        found.add(route := page.partition("?")[0])
        if route == "/metrics":
            samples = [each for family in text_string_to_metric_families(response.text) for each in family.samples]
            found |= {f"{each.name}{label}" for each in samples for label in ("", *(f" {key}" for key in each.labels))}
        elif response.text.startswith("{"):
            found |= list_fields(response.json(), route)
    return found


async def list_surface(fleet, build=None):
    """Run a cluster with an edge site, a stream and a consumer."""
    options = {"build": build} if build else {}
    cluster, [hub] = (
        JetStreamCluster(fleet, options=dict.fromkeys(("n1", "n2", "n3"), options)),
        fleet.addresses("hub").values(),
    )
    cluster.start("n1", more=f'leafnodes {{ listen: "{hub}" }}').start("n2", "n3")
    edge = f'{ACCOUNTS}leafnodes {{ remotes: [{{ url: "nats://app:app@{hub}", account: APP }}] }}'
    fleet.start("edge", edge, monitoring=True, **options)
    await cluster.seed(num_replicas=3)
    await cluster.wait_for_log("edge", "Leafnode connection created")
    found = list_flags(build / "bin/natsfleet" if build else find_natsfleet())
    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "C")

        async def list_stall_with_trend():
            """A consumer has a trend once a survey has found it with unfinished messages. Until then, it is null."""
            fields = list_fields((await get(fleet["n1"], f"/why/stall?{_STREAM}")).json(), "/why/stall")
            return fields if any(each.startswith("/why/stall.consumers.trend.") for each in fields) else set()

        found |= await eventually(list_stall_with_trend, within_s=30)
        await js.pull("ORDERS", "C")
        await js.ack(await js.next_delivery())

        async def is_counted_everywhere():
            return all(
                [(await get(fleet[name], "/varz")).json()["jetstream"]["stats"]["storage"] for name in cluster.names]
            )

        await eventually(is_counted_everywhere, within_s=30)
        for call in API_CALLS:
            found |= list_fields(await js.api(call), f"$JS.API.{call}")
        for name in fleet.servers:
            found |= await list_pages(fleet[name])
    return {each for each in found if not _PASSING.search(each)}


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as folder,
        redirect_stdout(sys.stderr),
        deployment(ServerKind.NATSFLEET, Path(folder)) as servers,
    ):
        surface = trio.run(list_surface, servers, Path(sys.argv[1]).resolve())
    print(*sorted(surface), sep="\n")
