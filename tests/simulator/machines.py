"""Loads the engine's side of the simulator, which `engine/py/src/simulator` defines."""

from __future__ import annotations

from importlib.util import module_from_spec, spec_from_file_location
from types import ModuleType

from services.shared.engine import native


def _load() -> ModuleType:
    spec = spec_from_file_location("simulator", native.__file__)
    try:
        module = module_from_spec(spec)
    except ImportError:
        raise SystemExit("This build of the engine has no simulator. Build one with: make build PROFILE=dev") from None
    spec.loader.exec_module(module)
    return module


MACHINES = _load()
