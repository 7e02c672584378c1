"""Runs the benchmark of a hub with many edge sites."""

import sys

from bench.edge_sites.command_line import main

if __name__ == "__main__":
    sys.exit(main())
