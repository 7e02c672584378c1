"""Moves the objects of tiered streams between this node's disk and object storage. A node without tiers loads none of it.

See `docs/design/tiers.md`.
"""
