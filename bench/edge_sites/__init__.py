"""The benchmark of a hub with many edge sites."""
