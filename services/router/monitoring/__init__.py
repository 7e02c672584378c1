"""Monitoring endpoints. Responses use nats-server's JSON keys, in the same order.

These modules are imported on the first request to keep startup fast.
"""
