"""Entry point of `python -m bench.noisy_neighbour`."""

import sys

from bench.noisy_neighbour.command_line import main

sys.exit(main())
