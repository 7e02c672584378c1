"""The supervisor: one process per node that starts, monitors, restarts and signals the roles.

It starts no threads, because it forks. It does not run on trio, which it imports only for the roles to share.
"""
