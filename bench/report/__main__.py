"""Entry point of `python -m bench.report`."""

import sys

from bench.report.command_line import main

sys.exit(main())
