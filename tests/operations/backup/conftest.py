"""A standalone node with a client, the commands that back it up, an S3 server and a mock of Amazon's services."""

import os
import re
from unittest import mock

import pytest

from tests.kit.aws_mock import aws_mock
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


@pytest.fixture
def aws(tmp_path):
    """The mock. In this process the libraries read the real environment, so that is the mock's for the test."""
    with aws_mock(tmp_path) as server:
        others = {name: text for name, text in os.environ.items() if not re.match("AWS_|.*_PROXY$", name.upper())}
        with mock.patch.dict(os.environ, others | server.environment, clear=True):
            yield server
