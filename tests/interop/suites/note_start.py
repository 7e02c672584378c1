"""Record one server start in the file named by `SUITE_STARTS`. The shim runs this module."""

from __future__ import annotations

import json
import os
import sys

from tests.interop.suites.shim import read_config


def main() -> None:
    """Append one JSON line with the server's flags and configuration."""
    arguments = sys.argv[1:]
    with open(os.environ["SUITE_STARTS"], "a") as starts:
        starts.write(json.dumps({"arguments": arguments, "config": read_config(arguments)}) + "\n")


if __name__ == "__main__":
    main()
