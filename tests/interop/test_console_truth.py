"""The console shows nothing that is not true: on three nodes, directly and through HTTPS behind a proxy."""

import pytest


async def new_stream_is_listed(console):
    await console.visit("streams")
    await console.act("Create a stream", name="ORDERS")
    await console.click("ORDERS")
    await console.sees("Stream ORDERS", "h1")


@pytest.mark.matrix
@pytest.mark.parametrize("scenario", [new_stream_is_listed], ids=lambda scenario: scenario.__name__)
async def test_console_tells_the_truth(console, scenario):
    await scenario(console)
