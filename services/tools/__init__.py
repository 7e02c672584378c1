"""Operator commands that run beside a cluster: set-up, maintenance, rolling upgrades and migration."""
