"""Operator commands: setup, maintenance, rolling upgrades and migration."""
