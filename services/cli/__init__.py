"""The command line: nats-server's flags and natsfleet's subcommands."""
