"""`/ui/data`: one summary of the cluster, for scripts. The console does not use it, because it grows with the streams."""
