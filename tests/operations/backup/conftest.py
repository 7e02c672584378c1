"""A standalone node with a client, the commands that back it up, and an S3 server."""

import pytest

from tests.kit.jetstream import jetstream_client
from tests.kit.s3_server import s3_server
from tests.operations.backup.commands import ACCOUNTS, Commands


@pytest.fixture
def commands(fleet, tmp_path):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    return Commands(tmp_path, fleet["n1"])


@pytest.fixture
async def js(commands):
    async with jetstream_client(commands.server, "app") as client:
        yield client


@pytest.fixture(scope="session")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server
