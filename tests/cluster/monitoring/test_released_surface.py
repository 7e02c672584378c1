"""Every flag, route, field and metric that a release offered still exists."""

from tests.golden.surface import list_surface
from tests.kit.servers import REPOSITORY


async def test_nothing_released_is_gone(fleet):
    offered = await list_surface(fleet)
    released = {
        path.stem: set(path.read_text().splitlines()) for path in (REPOSITORY / "tests/golden/released").iterdir()
    }
    gone = {version: sorted(names - offered) for version, names in released.items()}
    assert gone == {"0.2.0": [], "1.0.0": [], "1.1.0": []}
