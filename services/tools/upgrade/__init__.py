"""`deploy/rolling-upgrade`. Standard library only, so that it runs from a checkout without a build."""
