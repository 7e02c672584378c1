"""Runs the benchmark of shapes."""

import sys

from bench.shapes.command_line import main

if __name__ == "__main__":
    sys.exit(main())
