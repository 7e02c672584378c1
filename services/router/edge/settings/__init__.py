"""The settings that a hub holds for its sites, and their logs. `hub_channel` runs at a site, and the rest at the hub."""
