"""Runs the benchmark of the router's shapes."""

import sys

from bench.router_shapes.command_line import main

if __name__ == "__main__":
    sys.exit(main())
