"""Role processes: spawning, the supervisor control channel, signals and resource usage."""
