"""Enrolled edge sites: their record and logins at the hub, and the template that a site gets from it."""
