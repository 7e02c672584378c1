"""Every flag, route, field and metric that the previous release offered still exists."""

from tests.golden.surface import list_surface
from tests.kit.servers import REPOSITORY


async def test_nothing_released_is_gone(fleet):
    [recording] = (REPOSITORY / "tests/golden/released").iterdir()
    released = set(recording.read_text().splitlines())
    assert sorted(released - await list_surface(fleet)) == []
