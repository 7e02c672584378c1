"""The benchmark of upgrades derives nats-server's configuration from the shipped one, which can gain options."""

import json

from bench.upgrade_pauses import nats_server_deployment
from tests.kit.network_namespaces import private_network
from tests.operations.host import get_page


def test_nats_server_runs_the_shipped_cluster_and_site(tmp_path):
    with private_network(), nats_server_deployment(tmp_path):
        assert json.loads(get_page(8225, "/leafz").text)["leafnodes"] == 1
