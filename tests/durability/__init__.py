"""Data survives replaced and full disks, lost quorums and upgrades."""
