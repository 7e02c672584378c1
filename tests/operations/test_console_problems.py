"""Each fault turns the console's first page red or amber, and one click reaches its cause."""

import os
import shutil
from contextlib import ExitStack

from tests.kit.browser import browser
from tests.kit.console import Operator, problems, until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.pki import LOOPBACK, issue
from tests.kit.small_disks import small_disk
from tests.kit.tools import Tool

DISK_MEGABYTES = 1024


async def test_first_page_leads_to_the_cause_of_each_fault(fleet, tmp_path):
    cluster, [hub] = JetStreamCluster(fleet), fleet.addresses("hub").values()
    with ExitStack() as disks:
        for name in cluster.names:
            cluster.store(name).mkdir()
            disks.enter_context(small_disk(cluster.store(name), megabytes=DISK_MEGABYTES))
        cluster.start("n1", more=f'leafnodes {{ listen: "{hub}" }}\nfleet {{ data_dir: "{tmp_path}/data" }}').start(
            "n2", "n3"
        )
        fleet.start("shop", f'leafnodes {{ remotes: [{{ url: "nats://app:app@{hub}" }}] }}', monitoring=True)
        await cluster.seed(num_replicas=3)
        async with browser(tmp_path / "profile") as page:
            await run_faults(cluster, Operator(page), tmp_path)
            assert page.errors == []


async def run_faults(cluster, operator, tmp_path):
    fleet, monitor = cluster.fleet, cluster.fleet["n1"]

    async def expect(kind, colours, title, page_title, cause, *, within_s=60):
        problem = await until_problem(monitor, kind, within_s=within_s)
        assert problem["since"] and problem["action"]
        await operator.open(monitor)
        await operator.sees(title)
        assert await operator.page.evaluate("document.querySelector('#status').className") in colours
        if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
            await operator.page.screenshot(f"{folder}/{kind}.png")
        await operator.click(title)
        assert await operator.text("h1") == page_title
        await operator.sees(cause)

    async def is_healthy():
        return not await problems(monitor)

    await eventually(is_healthy, within_s=30)
    await operator.open(monitor)
    await operator.sees("Nothing is wrong.")
    await operator.page.wait_until("document.querySelector('.topology .leafnode.ok')")
    amber, red = ["warning"], ["critical"]

    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "billing")
        await js.create_stream("DEAD")
        await js.create_stream("JOBS", num_replicas=3)
        await js.create_consumer("JOBS", "worker", metadata={"natsfleet.dead_letter.stream": "DEAD"})
        await js.api("STREAM.DELETE.DEAD")
        await js.publish("JOBS.new")
        await js.pull("JOBS", "worker")
        await js.ack(await js.next_delivery(), b"+TERM")
    title = "Stream APP > JOBS has stuck dead letters"
    await expect("DeadLettersStuck", amber, title, "Stream JOBS", "the stream does not exist or has no leader")

    fleet.kill("shop")
    await expect("LeafnodeMissing", amber, "Edge site shop is disconnected", "Site shop", "in account APP ended")

    with (cluster.store("n2") / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(cluster.store("n2")).free - (80 << 20))
    await expect("DiskLow", amber, "The disk of n2 is nearly full", "Server n2", "of 1 GiB are free")
    (cluster.store("n2") / "filler").unlink()

    title = "Consumer APP > ORDERS > billing is stalled"
    await expect("ConsumerStalled", amber, title, "Consumer billing", "no client is pulling", within_s=120)
    status = await Tool("natsfleet", home=tmp_path).run("status", f"{tmp_path}/data")
    assert f"warning     {title}, since " in status.text

    fleet.kill("n3")
    await expect("NodeMissing", red, "Node n3 is down", "Server n3", "n3 does not answer n1")
    tls = issue("web", LOOPBACK, days=(-88, 2)).tls_block(tmp_path)
    cluster.start("n3", more=f'websocket {{ listen: "127.0.0.1:-1", {tls} }}')
    await cluster.wait_healthy()
    await expect("CredentialExpiring", amber + red, "A certificate expires in", "Server n3", ".pem")

    fleet.kill("n2")
    fleet.kill("n3")
    await expect(
        "StreamQuorumLost", red, "Stream APP > ORDERS has no quorum", "Stream ORDERS", "n3: the node is unreachable"
    )
