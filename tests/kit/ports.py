"""Ports for servers whose address must be known in advance or stay the same across restarts."""

from natsfleet.testing.ports import free_ports

__all__ = ["free_ports"]
