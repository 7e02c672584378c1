"""Loads the engine's side of the simulator, which `engine/py/src/simulator` defines."""

from __future__ import annotations

from importlib.util import module_from_spec, spec_from_file_location
from types import SimpleNamespace

from natsfleet.shared.engine import native

MACHINES = SimpleNamespace()
"""It is empty until `load_machines` runs, because benchmarks import modules of the tests with a release build."""


def load_machines() -> None:
    if vars(MACHINES):
        return
    spec = spec_from_file_location("simulator", native.__file__)
    try:
        module = module_from_spec(spec)
    except ImportError:
        raise SystemExit("This build of the engine has no simulator. Build one with: make build PROFILE=dev") from None
    spec.loader.exec_module(module)
    vars(MACHINES).update(vars(module))
