"""Runs the natsfleet command in its arguments with a collector that looks for orphans all the time, and not once an hour."""

import sys

from natsfleet.cli.main import main
from natsfleet.jetstream_node.tiers import collector

if __name__ == "__main__":
    collector.INTERVAL_S = 0.2
    collector.REPEAT_S = 0.2
    sys.argv = sys.argv[1:]
    sys.exit(main())
