"""A hub with the shipped template, and its edge sites: real nodes, and simulated ones by the thousand."""
