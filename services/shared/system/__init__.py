"""System account services shared by all roles: `$SYS` requests, events and heartbeats."""
