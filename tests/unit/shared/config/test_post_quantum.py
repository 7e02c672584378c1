"""The post-quantum keys of nats-server are refused or ignored by name."""

import pytest

from natsfleet.shared.config.errors import ConfigError
from tests.kit.config_files import options
from tests.kit.jwts import Issuer


def test_allowed_algorithms_may_also_list_ml_dsa():
    (warning,) = options("allowed_algorithms: [ED25519, ML-DSA-65]").ignored_options
    assert "ML-DSA" in warning


@pytest.mark.parametrize(
    "keys", [f"issuer: {'A' * 2100}", f"issuer: {Issuer('account').public}, xkey: {'X' * 1950}"], ids=["issuer", "xkey"]
)
def test_callout_key_is_refused(keys):
    with pytest.raises(ConfigError, match="post-quantum keys"):
        options(f"authorization {{ auth_callout {{ {keys}, auth_users: [a] }} }}")
