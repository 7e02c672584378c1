"""The resolver role: stores account JWTs pushed by `nsc` and activates them on the node."""
