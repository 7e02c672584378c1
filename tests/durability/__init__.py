"""Data survives what operators do: new and full disks, lost quorums, upgrades."""
