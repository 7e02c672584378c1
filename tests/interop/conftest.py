"""The cluster and the browser that the console's tests of one file share."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.kit.console_clusters import WAYS, ClusterConsole, ConsoleCluster, running_console_cluster


@pytest.fixture(scope="module")
def console_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleCluster]:
    with running_console_cluster(tmp_path_factory.mktemp("console")) as cluster:
        yield cluster


@pytest.fixture(params=WAYS)
async def console(request: pytest.FixtureRequest, console_cluster: ConsoleCluster) -> AsyncIterator[ClusterConsole]:
    """The console of three nodes, once directly and once through HTTPS behind nginx.

    If a `matrix` test has its scenarios as a parameter, the stages run each one way, and `make faults` the other.
    """
    async with console_cluster.new_console(request.param) as opened:
        yield opened
