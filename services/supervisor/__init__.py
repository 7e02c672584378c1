"""The supervisor: one process per node that starts, monitors, restarts and signals the roles.

It never imports trio or starts threads.
"""
