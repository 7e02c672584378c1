"""Entry point of `python -m bench.scale`."""

import sys

from bench.scale.command_line import main

sys.exit(main())
