"""The pages of the console. They show only what the monitoring port shows without a login."""
