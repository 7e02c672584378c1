"""Starts natsfleet for an application's tests, and makes it fail. See `docs/reference/testing-api.md`.

The names in `__all__` are natsfleet's only public Python API. They are imported on first use, because every run of pytest
loads this package with its plugin.
"""

from typing import TYPE_CHECKING

__all__ = [
    "Account",
    "Cluster",
    "Node",
    "Running",
    "ServerError",
    "SharedServer",
    "run_cluster",
    "run_server",
    "run_shared_server",
]

if TYPE_CHECKING:
    from natsfleet.testing.accounts import Account, SharedServer, run_shared_server
    from natsfleet.testing.cluster import Cluster, run_cluster
    from natsfleet.testing.errors import ServerError
    from natsfleet.testing.node import Node, run_server
    from natsfleet.testing.running import Running
else:
    _MODULES = {
        "Account": "accounts",
        "Cluster": "cluster",
        "Node": "node",
        "Running": "running",
        "ServerError": "errors",
        "SharedServer": "accounts",
        "run_cluster": "cluster",
        "run_server": "node",
        "run_shared_server": "accounts",
    }

    def __getattr__(name: str) -> object:
        from importlib import import_module

        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)

    def __dir__() -> list[str]:
        return __all__
