"""The checks that need only the reports of one node. The monitor runs them, and so does the router of an edge site."""
