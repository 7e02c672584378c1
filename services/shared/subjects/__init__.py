"""Subject and wildcard rules for the control plane.

The engine implements the same rules for the message path. Both are tested against `spec/subjects`.
"""
