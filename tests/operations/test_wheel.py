"""The wheel that `make wheel` builds, and that the image installs."""

import re
import zipfile

from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from tests.kit.servers import REPOSITORY


def test_wheel_carries_the_licences_of_the_crates_that_it_links():
    [wheel] = (REPOSITORY / "dist").glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        notices = archive.read(f"natsfleet-{PRODUCT_VERSION}.dist-info/licenses/LICENSE-THIRD-PARTY").decode()
    crates = set(re.findall(r"^=== (\S+) v", notices, re.MULTILINE))
    assert {"aws-lc-sys", "rustls", "pyo3", "serde_json", "zlib-rs"} <= crates
    assert crates.isdisjoint({"syn", "cc", "proptest", "natsfleet-core"})
    assert "--- aws-lc/LICENSE\n" in notices, "the C library that aws-lc-sys bundles has its own licence"
