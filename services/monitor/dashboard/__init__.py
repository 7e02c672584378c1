"""The `/ui` dashboard: a self-contained page and the statistics it displays."""
