"""A cluster that the tests of this folder share."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.kit.deployments import deployment
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.servers import ServerKind
from tests.kit.shared_clusters import SharedCluster


@pytest.fixture(scope="package")
def running_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    """It ends when pytest leaves this folder, because an idle cluster still costs CPU time."""
    with deployment(ServerKind.NATSFLEET, tmp_path_factory.mktemp("shared-cluster")) as fleet:
        yield SharedCluster(fleet)


@pytest.fixture
async def shared_cluster(running_cluster: SharedCluster) -> AsyncIterator[JetStreamCluster]:
    """Three nodes whose clients log in to an unused account. The test must not harm or reconfigure a node."""
    async with running_cluster.new_account() as cluster:
        yield cluster
