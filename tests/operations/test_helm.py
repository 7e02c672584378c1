"""The image works with the official Helm chart's arguments, configuration style, probes and preStop hook.

The test imitates them. It does not render the chart.
"""

import json
from contextlib import ExitStack

from tests.operations.containers import instruction
from tests.operations.host import MONITORS, get_page, installed_build, nats, run, until_healthy
from tests.operations.plain_cluster import background

ROUTES = ", ".join(f'"nats://127.0.0.1:{port}"' for port in (6222, 6223, 6224))


def test_chart_starts_probes_and_stops_a_cluster(host, tmp_path):
    program, *args = json.loads(instruction("ENTRYPOINT")[0])
    assert "/usr/local/bin/nats-server" in instruction("RUN")[0].split()
    (tmp_path / "nats-server").symlink_to(executable := installed_build() / "bin" / program)
    with ExitStack() as pods:
        for n, port in enumerate(MONITORS):
            (tmp_path / f"{n}.conf").write_text(f"""{{
                "server_name": $SERVER_NAME, "port": {4222 + n}, "http_port": {port}, "pid_file": "{n}.pid",
                "cluster": {{"name": "nats", "no_advertise": true, "port": {6222 + n}, "routes": [{ROUTES}]}},
                "jetstream": {{"store_dir": "data{n}", "max_file_store": 1Gi, "max_memory_store": 0}}
            }}""")
            pod = pods.enter_context(
                background([executable, *args, "--config", f"{n}.conf"], tmp_path / f"{n}.log", SERVER_NAME=f"nats-{n}")
            )
        until_healthy()
        nats("kv", "add", "settings", "--replicas=3")
        assert [get_page(port, f"/healthz?{probe}=true").status for probe in ("js-enabled-only", "js-server-only")] == [
            200,
            200,
        ]
        run(tmp_path / "nats-server", f"-sl=ldm={tmp_path}/2.pid")
        assert pod.wait(60) == 0
